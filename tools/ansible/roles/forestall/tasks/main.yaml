- name: Check the variables
  ansible.builtin.assert:
    that: "{{ item.that }}"
    fail_msg: "{{ item.message }}"
    quiet: true
  loop:
    - that: forestall_inventory_group in group_names
      message: Put all hosts of the cluster in the inventory group {{ forestall_inventory_group }}, or set forestall_inventory_group.
    - that: not forestall_package or forestall_package is search('[.](deb|rpm)$')
      message: forestall_package must be the path of a .deb or .rpm file.
    - that: forestall_receivers | selectattr('name', 'defined') | selectattr('url', 'defined') | map(attribute='name') | unique | length == forestall_receivers | length
      message: Each of forestall_receivers needs a url and a name of its own.
  loop_control:
    label: "{{ item.that.split() | select('match', 'forestall_') | first }}"

- name: Install the package
  ansible.builtin.import_tasks: package.yaml
  when: forestall_package | length > 0

- name: Find the cluster
  ansible.builtin.import_tasks: survey.yaml

- name: Create the cluster
  ansible.builtin.import_tasks: init.yaml
  when: not forestall_admin

# Before hosts join, so that the servers are never older than the agents.
- name: Restart the units that run a previous release
  ansible.builtin.import_tasks: upgrade.yaml

- name: Add hosts
  ansible.builtin.import_tasks: join.yaml

- name: Apply the receivers and specs
  ansible.builtin.import_tasks: apply.yaml
  run_once: true
