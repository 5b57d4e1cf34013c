# Usage: ansible-playbook -i inventory.yaml playbook.yaml
- name: Set up a Forestall cluster
  hosts: forestall
  become: true
  gather_facts: false
  roles: [forestall]
