- name: Note whether the host must join
  ansible.builtin.set_fact:
    forestall_joins: "{{ inventory_hostname != forestall_founder and (not forestall_state.agent or forestall_state.interrupted) }}"
  vars:
    forestall_state: "{{ forestall_states[inventory_hostname] }}"

- name: Create one token for the new hosts
  ansible.builtin.command:
    argv: [forestall, token, create, --role, host, --hosts, "{{ forestall_new_hosts }}"]
  when: forestall_new_hosts | int > 0 and not ansible_check_mode
  delegate_to: "{{ forestall_admin or inventory_hostname }}"
  run_once: true
  register: forestall_token
  changed_when: false
  failed_when: false
  no_log: true
  vars:
    forestall_new_hosts: "{{ ansible_play_batch | map('extract', hostvars, 'forestall_joins') | select | length }}"

- name: Check the result of forestall token create
  ansible.builtin.fail:
    msg: "{{ forestall_token.stderr | default('') or forestall_token.msg }}"
  when: forestall_token.rc | default(0) != 0
  run_once: true

# One at a time, so that the first hosts of the inventory become the servers.
- name: Run forestall join
  ansible.builtin.command:
    argv: "{{ ['forestall', 'join', '--token-file', '-'] + (['--agent-only'] if forestall_agent_only | bool else []) + forestall_host_flags }}"
    stdin: "{{ forestall_token.stdout }}"
  when: forestall_joins and not ansible_check_mode
  throttle: 1
  register: forestall_join
  failed_when: false
  no_log: true

- name: Check the result of forestall join
  ansible.builtin.assert:
    that: forestall_join.rc | default(0) == 0
    fail_msg: "{{ forestall_join.stderr | default('') or forestall_join.msg | default('') }}"
    quiet: true
  when: forestall_joins
  changed_when: ansible_check_mode
