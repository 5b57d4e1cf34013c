- name: Create the package's directory
  ansible.builtin.file:
    path: /var/cache/forestall
    state: directory
    mode: "0755"

- name: Copy the package
  ansible.builtin.copy:
    src: "{{ forestall_package }}"
    dest: /var/cache/forestall/forestall{{ forestall_package | splitext | last }}
    mode: "0644"
  register: forestall_copy

# In check mode, a new package has not been copied.
- name: Install the .deb
  ansible.builtin.apt:
    deb: /var/cache/forestall/forestall.deb
  when: forestall_package.endswith('.deb') and not (ansible_check_mode and forestall_copy is changed)

- name: Install the .rpm
  ansible.builtin.dnf:
    name: /var/cache/forestall/forestall.rpm
    disable_gpg_check: true # the packages are not signed
  when: forestall_package.endswith('.rpm') and not (ansible_check_mode and forestall_copy is changed)
