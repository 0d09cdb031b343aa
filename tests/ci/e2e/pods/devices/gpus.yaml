# Two GPUs, laid out as by `nvidia-ctk cdi generate`. /HOST stands for the test's directory.
cdiVersion: 0.5.0
kind: nvidia.com/gpu
devices:
  - name: "0"
    containerEdits:
      deviceNodes:
        - {path: /dev/nvidia0, hostPath: /HOST/nvidia0}
  - name: "1"
    containerEdits:
      deviceNodes:
        - {path: /dev/nvidia1, hostPath: /HOST/nvidia1}
  - name: GPU-0
    containerEdits:
      deviceNodes:
        - {path: /dev/nvidia0, hostPath: /HOST/nvidia0}
  - name: GPU-1
    containerEdits:
      deviceNodes:
        - {path: /dev/nvidia1, hostPath: /HOST/nvidia1}
  - name: all
    containerEdits:
      deviceNodes:
        - {path: /dev/nvidia0, hostPath: /HOST/nvidia0}
        - {path: /dev/nvidia1, hostPath: /HOST/nvidia1}
containerEdits:
  env:
    - NVIDIA_VISIBLE_DEVICES=void
  deviceNodes:
    - {path: /dev/nvidiactl, hostPath: /HOST/nvidiactl}
  mounts:
    - hostPath: /HOST/library
      containerPath: /opt/libcuda.so.1
      options: [ro, nosuid, nodev, rbind, rprivate]
  hooks:
    # Finds the container's root as NVIDIA's hooks do, and must see no variable of the pod.
    - hookName: createContainer
      path: /bin/sh
      args:
        - sh
        - -ec
        - |
          config=$(sed 's/.*"bundle":"\([^"]*\)".*/\1/')/config.json
          root=$(sed 's/.*"root":{"path":"\([^"]*\)".*/\1/' "$config")
          if { env; cat "$config"; } | grep -q 'OF_PO[D]'; then exit 1; fi
          ln -s libcuda.so.1 "${root:?}/opt/libcuda.so"
