# Sets forestall_states, the state of each host that responds, and forestall_admin, a host on which
# root is logged in to a working cluster.
- name: Find the configured units
  ansible.builtin.find:
    paths: /etc/forestall
    patterns: [server.yaml, agent.yaml, setup.json]
  register: forestall_files

- name: Start the configured units
  ansible.builtin.systemd:
    name: forestall-{{ item }}
    state: started
    enabled: true
  loop: [server, agent]
  when: item ~ '.yaml' in forestall_present and 'setup.json' not in forestall_present
  vars:
    forestall_present: "{{ forestall_files.files | map(attribute='path') | map('basename') }}"

- name: Read the host's state
  ansible.builtin.command:
    argv: [sh, -s]
    stdin: "{{ forestall_survey_script }}"
  register: forestall_survey
  check_mode: false
  changed_when: false

# The first host does this. With run_once, an unreachable host would end the play despite ignore_unreachable.
- name: Read the state of the cluster's other hosts
  ansible.builtin.command:
    argv: [sh, -s]
    stdin: "{{ forestall_survey_script }}"
  loop: "{{ groups[forestall_inventory_group] | reject('in', ansible_play_batch) if inventory_hostname == ansible_play_batch[0] else [] }}"
  delegate_to: "{{ item }}"
  register: forestall_others
  check_mode: false
  changed_when: false
  failed_when: false
  ignore_unreachable: true

- name: Collect the states
  ansible.builtin.set_fact:
    forestall_states: >-
      {%- set states = {} -%}
      {%- for host in ansible_play_batch -%}
        {{- states.update({host: hostvars[host].forestall_survey.stdout | from_json}) or '' -}}
      {%- endfor -%}
      {%- for other in forestall_others.results | default([]) if other.rc | default(1) == 0 -%}
        {{- states.update({other.item: other.stdout | from_json}) or '' -}}
      {%- endfor -%}
      {{- states -}}
  run_once: true

- name: Choose the host that manages the cluster
  ansible.builtin.set_fact:
    forestall_admin: "{{ forestall_states | dict2items | selectattr('value.admin') | map(attribute='key') | first | default('') }}"
    forestall_founder: ""
  run_once: true
