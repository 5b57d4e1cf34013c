# forestall_admin is empty only in check mode, if the cluster does not exist yet.
- name: Add the receivers
  ansible.builtin.command:
    # The URL and the secret are on standard input, and printf is built into the shell.
    argv: >-
      {{ ['bash', '-c', 'IFS= read -r url; exec forestall notify add -o json --url-file <(printf %s "$url") "$@"', 'bash', '--name', item.name]
       + (['--kind', item.kind] if item.kind is defined else []) + (['--secret-file', '-'] if item.secret is defined else []) }}
    stdin: "{{ item.url | trim }}\n{{ item.secret | default('') }}"
  loop: "{{ forestall_receivers }}"
  loop_control:
    label: "{{ item.name }}"
  when: not ansible_check_mode
  delegate_to: "{{ forestall_admin or inventory_hostname }}"
  register: forestall_added
  changed_when: forestall_added.rc == 0 and (forestall_added.stdout | from_json).changed
  failed_when: false
  no_log: true

- name: Check the results of forestall notify add
  ansible.builtin.fail:
    msg: "{% for r in forestall_refused %}receiver {{ r.item.name }}: {{ r.stderr | default('') | replace(r.item.url, 'URL') }}\n{% endfor %}"
  when: forestall_refused | length > 0
  vars:
    forestall_refused: "{{ forestall_added.results | default([]) | selectattr('rc', 'defined') | selectattr('rc') }}"

- name: Look for missing receivers
  ansible.builtin.command: forestall notify list -o json
  when: ansible_check_mode and forestall_admin and forestall_receivers | length > 0
  delegate_to: "{{ forestall_admin or inventory_hostname }}"
  register: forestall_stored
  check_mode: false
  changed_when: >-
    forestall_stored.rc == 0 and forestall_receivers | map(attribute='name')
    | difference((forestall_stored.stdout | from_json).receivers | default([]) | map(attribute='name')) | length > 0

- name: Apply the specs
  ansible.builtin.command:
    argv: "{{ ['forestall', 'group', 'apply', '-f', '-'] + (['--dry-run'] if ansible_check_mode else ['--wait'] if forestall_wait | bool else []) }}"
    stdin: "{{ item | to_nice_yaml if item is mapping else lookup('ansible.builtin.file', item) }}"
  loop: "{{ forestall_specs }}"
  loop_control:
    label: "{{ item.id | default('document') if item is mapping else item }}"
  when: forestall_admin | length > 0
  delegate_to: "{{ forestall_admin or inventory_hostname }}"
  register: forestall_applied
  check_mode: false
  changed_when: forestall_applied.stdout is search('(?m)^(group|environment) \S+ (would be )?applied')
  # A dry run cannot know the environments of hosts that have not joined yet.
  failed_when: forestall_applied.rc != 0 and not (ansible_check_mode and ansible_play_batch | map('extract', hostvars, 'forestall_joins') is any)
