- name: Check that the hosts have no cluster yet
  ansible.builtin.assert:
    that: not forestall_members and not forestall_silent
    fail_msg: >-
      No server with a quorum and an admin login for root was found, and a second cluster must not be created.
      {% if forestall_members %}Run forestall doctor on the hosts that belong to a cluster: {{ forestall_members | join(', ') }}.{% endif %}
      {% if forestall_silent %}Start the hosts that do not respond, or remove them from the inventory: {{ forestall_silent | join(', ') }}.{% endif %}
    quiet: true
  run_once: true
  vars:
    forestall_members: >-
      {{ forestall_states | dict2items | selectattr('value.server') | map(attribute='key')
       | union(forestall_states | dict2items | selectattr('value.agent') | map(attribute='key')) }}
    forestall_silent: "{{ groups[forestall_inventory_group] | reject('in', forestall_states) }}"

- name: Note which hosts may run a server
  ansible.builtin.set_fact:
    forestall_may_serve: "{{ not forestall_agent_only | bool }}"

- name: Choose the first server
  ansible.builtin.set_fact:
    forestall_founder: >-
      {{ ansible_play_batch | map('extract', hostvars) | selectattr('forestall_may_serve') | map(attribute='inventory_hostname') | first
       | default(undef(hint='the first run needs a host without forestall_agent_only')) }}
  run_once: true

- name: Run forestall init
  ansible.builtin.command:
    argv: "{{ ['forestall', 'init', '--hosts', '0'] + (['--cluster', forestall_cluster] if forestall_cluster else []) + forestall_host_flags }}"
  when: inventory_hostname == forestall_founder
  register: forestall_init
  failed_when: false
  no_log: true # it prints a sign-in link

- name: Check the result of forestall init
  ansible.builtin.assert:
    that: forestall_init.rc | default(0) == 0
    fail_msg: "{{ forestall_init.stderr | default('') or forestall_init.msg | default('') }}"
    quiet: true
  when: inventory_hostname == forestall_founder
  changed_when: ansible_check_mode
  any_errors_fatal: true

- name: Manage the cluster from the first server
  ansible.builtin.set_fact:
    forestall_admin: "{{ '' if ansible_check_mode else forestall_founder }}"
  run_once: true
