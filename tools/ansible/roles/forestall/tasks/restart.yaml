# Restarts forestall_unit. A failure ends the play, so that no further unit is restarted.
- name: Restart a unit
  run_once: true
  any_errors_fatal: true
  vars:
    forestall_version: "{{ forestall_states[forestall_unit.host].version }}"
    forestall_retries: "{{ forestall_restart_timeout | int // 2 }}"
    forestall_listed: "{{ (forestall_health.stdout | default('{}', true) | from_json).servers | default([]) }}"
    forestall_all_healthy: "{{ forestall_listed | length > 0 and forestall_listed | map(attribute='healthy', default=false) is all }}"
  block:
    - name: Check the configuration with the new release on {{ forestall_unit.host }}
      ansible.builtin.command: forestall-{{ forestall_unit.role }} -config /etc/forestall/{{ forestall_unit.role }}.yaml -check-config
      delegate_to: "{{ forestall_unit.host }}"
      changed_when: false

    - name: Wait until every server is healthy, so that the restart cannot lose the quorum
      ansible.builtin.command: forestall server list -o json
      when: forestall_unit.role == 'server' and not ansible_check_mode
      delegate_to: "{{ forestall_admin }}"
      register: forestall_health
      until: forestall_all_healthy
      retries: "{{ forestall_retries }}"
      delay: 2
      changed_when: false

    - name: Restart the {{ forestall_unit.role }} on {{ forestall_unit.host }}
      ansible.builtin.systemd:
        name: forestall-{{ forestall_unit.role }}
        state: restarted
      delegate_to: "{{ forestall_unit.host }}"

    - name: Wait until the server is back with the new release
      ansible.builtin.command: forestall server list -o json
      when: forestall_unit.role == 'server' and not ansible_check_mode
      delegate_to: "{{ forestall_admin }}"
      register: forestall_health
      # A server that has rejoined has a number after its ID.
      until: >-
        forestall_all_healthy and forestall_version in
        forestall_listed | selectattr('id', 'match', forestall_unit.id | regex_escape ~ '([.][0-9]+)?$') | map(attribute='version', default='')
      retries: "{{ forestall_retries }}"
      delay: 2
      changed_when: false

    - name: Wait until the agent is back with the new release
      ansible.builtin.command: forestall node describe {{ forestall_unit.id | quote }} -o json
      when: forestall_unit.role == 'agent' and not ansible_check_mode
      delegate_to: "{{ forestall_admin }}"
      register: forestall_node
      until: >-
        forestall_node.rc == 0 and (forestall_node.stdout | from_json).node.connected | default(false)
        and (forestall_node.stdout | from_json).node.version == forestall_version
      retries: "{{ forestall_retries }}"
      delay: 2
      changed_when: false
