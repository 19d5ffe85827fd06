# These tasks bring a release and its libraries to a host. They do not affect a running node.
- name: Announce the release
  ansible.builtin.debug: {msg: "{{ node }} {{ 'would get' if ansible_check_mode else 'gets' }} qkms {{ wanted }}."}
  changed_when: true
- name: End a run with --check
  ansible.builtin.meta: end_host
  when: ansible_check_mode
- name: Create the environment
  ansible.builtin.shell:
    cmd: umask 022 && {{ qkms_python | default('python3') | quote }} -m venv /opt/qkms
    creates: /opt/qkms/bin/pip
- name: Copy the release
  ansible.builtin.copy: {src: "{{ item }}", dest: /opt/qkms/staged/, mode: "0644"}
  loop: "{{ query('fileglob', release ~ '/*.whl', release ~ '/requirements.txt') + [release ~ '/wheels'] | select('directory') | list }}"
  diff: false
- name: Download the libraries, unless the release has the folder wheels
  ansible.builtin.command: {cmd: /opt/qkms/bin/pip download -qr requirements.txt --dest wheels, chdir: /opt/qkms/staged}
  when: (release ~ '/wheels') is not directory
  changed_when: true
- name: Check that the libraries are complete and intact
  ansible.builtin.command: {cmd: "{{ pip_install }} --dry-run --ignore-installed", chdir: /opt/qkms/staged}
  changed_when: false
# pip renames the old files to ~NAME, and writes INSTALLER and RECORD last. If it dies in between, it never recovers:
# it takes a partial package for installed, and the metadata in ~kms-* makes a node report the wrong release.
# A new environment would be simpler, but would lose the extras that the operator has added, such as pkcs11.
- name: Prepare the commands that install the release
  ansible.builtin.set_fact:
    install_release: |
      sync --file-system /opt/qkms
      {% if state.needs_repair %}
      find /opt/qkms/ -name '~*' -prune -exec rm -r {} +
      for packages in /opt/qkms/lib/*/site-packages; do (
        cd "$packages"
        rm -rf qkms-*.dist-info qkms qkms_chaos qkms_client qkms_dev qkms_node qkms_qkd
        for info in *.dist-info; do [ -s "$info/INSTALLER" ] && [ -s "$info/RECORD" ] || rm -rf "$info"; done
      ) done
      {% endif %}
      {{ pip_install }} {{ '--force-reinstall' if state.needs_repair else '' }}
      sync --file-system /opt/qkms
