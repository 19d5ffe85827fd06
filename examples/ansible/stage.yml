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
