# Forms a cluster from the Debian hosts in the inventory group `pgha`. A second run changes nothing.
#
#   pgha_address   for each host: its address for the other members
#   pgha_package   the path of the Debian package
#   pgha_secret    the output of `pgha secret new`; keep it in a vault
#   pgha_flags     optional: more flags of `pgha setup`, such as [--pg-data-dir, /var/lib/postgresql/15/main]
- name: Set up pgha
  hosts: pgha
  become: true
  gather_facts: false
  vars:
    peers: "{{ groups.pgha | zip(groups.pgha | map('extract', hostvars, 'pgha_address')) | map('join', '=') | join(',') }}"
  tasks:
    - name: Install PostgreSQL
      ansible.builtin.apt:
        name: postgresql

    - name: Copy the package
      ansible.builtin.copy:
        src: "{{ pgha_package }}"
        dest: /var/cache/pgha.deb
        mode: "0644"

    - name: Install the package
      ansible.builtin.apt:
        deb: /var/cache/pgha.deb

    - name: Make the host a member
      ansible.builtin.command:
        argv: "{{ ['pgha', 'setup', '--yes', '--name', inventory_hostname, '--peers', peers, '--secret-file', '-'] + pgha_flags | default([]) }}"
        stdin: "{{ pgha_secret }}"
      register: setup
      changed_when: "'nothing was changed' not in setup.stdout"
      # The task's arguments include the secret.
      no_log: true
      failed_when: false

    - name: Check the setup
      ansible.builtin.assert:
        that: setup.rc == 0
        fail_msg: "{{ setup.stderr }}"
        quiet: true

    - name: Wait until the cluster is healthy
      ansible.builtin.command: pgha-ctl wait --timeout 600
      run_once: true
      changed_when: false
