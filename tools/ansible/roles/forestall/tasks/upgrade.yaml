# The need for a restart is read from the hosts, so a run that failed midway is completed by the next one.
- name: List the outdated units
  ansible.builtin.set_fact:
    forestall_outdated: >-
      {%- set units = [] -%}
      {%- for role in ['server', 'agent'] -%}
        {%- for host in ansible_play_batch if forestall_states[host][role] -%}
          {%- if forestall_states[host][role ~ '_outdated'] or ansible_check_mode and hostvars[host].forestall_copy | default({}) is changed -%}
            {{- units.append({'host': host, 'role': role, 'id': forestall_states[host]['server_id' if role == 'server' else 'node_id']}) or '' -}}
          {%- endif -%}
        {%- endfor -%}
      {%- endfor -%}
      {{- units -}}
  run_once: true

- name: Find the leader
  ansible.builtin.command: forestall server list -o json
  when: forestall_outdated | length > 0
  delegate_to: "{{ forestall_admin or inventory_hostname }}"
  run_once: true
  register: forestall_servers
  check_mode: false
  changed_when: false

- name: Restart one unit at a time, the followers first and the agents last
  ansible.builtin.include_tasks: restart.yaml
  loop: >-
    {{ forestall_server_units | rejectattr('id', 'in', forestall_leader) + forestall_server_units | selectattr('id', 'in', forestall_leader)
     + forestall_outdated | selectattr('role', '==', 'agent') }}
  loop_control:
    loop_var: forestall_unit
  run_once: true
  vars:
    forestall_server_units: "{{ forestall_outdated | selectattr('role', '==', 'server') }}"
    forestall_leader: "{{ (forestall_servers.stdout | default('{}') | from_json).servers | default([]) | selectattr('leader', 'defined') | map(attribute='id') }}"
