# Two GPUs, each listed by index, by UUID and in `all`, as NVIDIA's generator does. Harmless
# character devices stand in for the hardware.
---
cdiVersion: 0.5.0
kind: nvidia.com/gpu
devices:
- name: "0"
  containerEdits:
    deviceNodes:
    - path: /dev/nvidia0
      hostPath: /dev/zero
- name: "1"
  containerEdits:
    deviceNodes:
    - path: /dev/nvidia1
      hostPath: /dev/full
- name: GPU-00000000-aaaa-4aaa-8aaa-000000000000
  containerEdits:
    deviceNodes:
    - path: /dev/nvidia0
      hostPath: /dev/zero
- name: GPU-11111111-bbbb-4bbb-8bbb-111111111111
  containerEdits:
    deviceNodes:
    - path: /dev/nvidia1
      hostPath: /dev/full
- name: all
  containerEdits:
    deviceNodes:
    - path: /dev/nvidia0
      hostPath: /dev/zero
    - path: /dev/nvidia1
      hostPath: /dev/full
containerEdits:
  env:
  - NVIDIA_VISIBLE_DEVICES=void
  deviceNodes:
  - path: /dev/nvidiactl
    hostPath: /dev/null
  mounts:
  - hostPath: /etc/passwd
    containerPath: /opt/driver/libcuda.so.999.1.2
    options: [ro, nosuid, nodev, rbind, rprivate]
  hooks:
  - hookName: createContainer
    path: /bin/sh
    args:
    - sh
    - -ec
    - |
      bundle=$(sed -n 's/.*"bundle": *"\([^"]*\)".*/\1/p')
      cd "$bundle"
      cd "$(tr -d ' \t\n' < config.json | sed 's/.*"root":{[^}]*"path":"\([^"]*\)".*/\1/')"
      ln -s libcuda.so.999.1.2 opt/driver/libcuda.so.1
    env: ["PATH=/usr/bin:/bin"]
