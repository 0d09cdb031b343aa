- hosts: localhost
  gather_facts: false
  vars:
    home: "{{ lookup('env', 'HOME') }}"
    pod: "{{ pods.resources[0].metadata.name }}"
  tasks:
  - name: Apply a Deployment
    kubernetes.core.k8s: &deployment
      apply: true
      wait: true
      wait_sleep: 1
      definition:
        apiVersion: apps/v1
        kind: Deployment
        metadata: {name: app, namespace: default}
        spec:
          selector: {matchLabels: {app: app}}
          template:
            metadata: {labels: {app: app}}
            spec:
              terminationGracePeriodSeconds: 1
              containers:
              - {name: app, image: "{{ lookup('env', 'IMAGE') }}", command: [sh, -c, mkdir files; echo started; sleep infinity]}
  - name: Apply it again, without a change
    kubernetes.core.k8s: *deployment
    register: again
    failed_when: again is failed or again is changed
  - name: Scale it
    kubernetes.core.k8s_scale: {api_version: apps/v1, kind: Deployment, namespace: default, name: app, replicas: 2, wait_timeout: 120}
  - name: Patch it
    kubernetes.core.k8s_json_patch:
      {api_version: apps/v1, kind: Deployment, namespace: default, name: app, patch: [{op: add, path: /spec/minReadySeconds, value: 1}]}
    register: patched
    failed_when: patched.result.spec.minReadySeconds != 1
  - name: Find its pods
    kubernetes.core.k8s_info: {kind: Pod, label_selectors: [app=app]}
    register: pods
    failed_when: pods.resources | length != 2
  - name: Read a log
    kubernetes.core.k8s_log: {namespace: default, name: "{{ pod }}"}
    register: output
    failed_when: output.log_lines[0] != "started"
  - name: Run a command that fails
    kubernetes.core.k8s_exec: {namespace: default, pod: "{{ pod }}", command: "sh -c 'printf out; printf err >&2; exit 3'"}
    register: ran
    failed_when: '[ran.stdout, ran.stderr, ran.rc] != ["out", "err", 3]'
  - name: Copy files to the pod
    kubernetes.core.k8s_cp: {namespace: default, pod: "{{ pod }}", local_path: "{{ item }}", remote_path: "/tmp/files/{{ item | basename }}"}
    loop: "{{ query('fileglob', home ~ '/sent/*') | sort }}"
  - name: Copy them back
    kubernetes.core.k8s_cp: {namespace: default, pod: "{{ pod }}", state: from_pod, remote_path: /tmp/files, local_path: "{{ home }}/received"}
  - name: Drain the node
    kubernetes.core.k8s_drain: {name: node, delete_options: {wait_timeout: 120, wait_sleep: 1}}
