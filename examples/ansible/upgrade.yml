# Upgrades one node at a time. First read the checklist in docs/operate/upgrade.md, and save a backup.
- name: Survey
  ansible.builtin.import_playbook: survey.yml
  vars: {is_install: false}

- name: Prepare every host while its node runs
  hosts: qkms
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Refuse a host without a node, and a downgrade
      ansible.builtin.fail: {msg: "This host has {{ 'no node' if state.is_new else 'the newer ' ~ state.version }}. Check the inventory and the release."}
      when: state.is_new or state.version.split('.dev')[0] is version(wanted, '>')
    - name: Compare the inventory with the cluster
      when: not qkms_accept_outage | default(false) | bool
      vars:
        view: "{{ (status.stdout | from_json).values() | selectattr('members', 'defined') | max(attribute='revision') }}"
        members: "{{ view.members | items2dict(key_name='id', value_name='raft_address') }}"
      block:
        - name: Ask the cluster of $QKMS_PROFILE for its members
          ansible.builtin.command: {cmd: qkms status --json, chdir: "{{ '.' | realpath }}"}
          delegate_to: localhost
          register: status
          check_mode: false
          changed_when: false
        - name: Refuse the hosts of another cluster, and a forgotten member
          ansible.builtin.fail: {msg: "The inventory must list the hosts of your profile's cluster {{ view.cluster_id }}, and no others: {{ members }}."}
          when: members | sort != groups.qkms | sort or members[node] != state.addresses[node] or view.cluster_id != state.cluster.id
        - name: Refuse a cluster that needs every voter
          ansible.builtin.fail: {msg: "With fewer than three voters, an upgrade stops the cluster. Accept that with -e qkms_accept_outage=true."}
          when: view.members | selectattr('role', 'eq', 'VOTER') | list | length < 3
    - name: Stage the release
      ansible.builtin.import_tasks: stage.yml
      become: true
      when: &is_due state.version != wanted or state.is_upgrading

- name: Upgrade one node at a time
  hosts: qkms
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Upgrade the node
      when: not ansible_check_mode
      block:
        - name: Wait until the cluster can take a node failure
          ansible.builtin.shell:
            cmd: "qkms status --verdict --json | grep '\"node_failures\": [1-9]'" # noqa: risky-shell-pipe
            chdir: "{{ '.' | realpath }}"
          delegate_to: localhost
          when: [*is_due, state.runs, not qkms_accept_outage | default(false) | bool]
          register: probe
          until: probe.rc == 0
          retries: "{{ qkms_tries | default(24) }}"
          changed_when: false
        - name: Stop the node, install the release, and start the node
          ansible.builtin.shell: |
            set -e; umask 022; exec 9< /opt/qkms; flock 9; node={{ node | quote }}
            cd /opt/qkms/staged || exit 0 # another run has finished meanwhile
            {{ state.runs | lower }} || ! systemctl is-active "qkms-node@$node" || { echo Somebody has started the node. >&2; exit 1; }
            touch /opt/qkms/upgrading
            systemctl stop "qkms-node@$node"
            {{ pip_install }} {{ '--force-reinstall' if state.is_upgrading else '' }}
            /opt/qkms/bin/qkms-node check --config "/etc/qkms/$node/node.toml"
            /opt/qkms/share/qkms/examples/systemd/install-node "/etc/qkms/$node" 9<&-
            rm -r /opt/qkms/upgrading /opt/qkms/staged
          become: true
          when: *is_due
          changed_when: true
        - name: Wait until the node is ready. If it needs a passphrase or PIN, unseal it now
          ansible.builtin.command: /opt/qkms/bin/qkms-node health ready --config /etc/qkms/{{ node | quote }}/node.toml
          become: true
          register: probe
          until: probe.rc == 0
          retries: "{{ qkms_tries | default(24) }}"
          changed_when: false
      rescue:
        - name: End the upgrade
          ansible.builtin.fail:
            msg:
              - "{{ ansible_failed_result.stderr | default('The cluster cannot spare ' ~ node ~ ', so it was not stopped.', true) }}"
              - "{{ lookup('pipe', 'cd ' ~ '.' | realpath | quote ~ '; qkms status --verdict 2>&1 || true').splitlines() }}"
              - The upgrade has ended at {{ node }}. Correct the cause, and run the playbook again.
