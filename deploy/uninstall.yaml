# Made of deploy/chart by make manifests.
# Removes Towtank's routes, rules, devices and flows from every node, and also the CNI plugin and its configuration.
# Pods that Towtank has set up lose their network. See docs/plugin/install.md.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: towtank-uninstall
  namespace: kube-system
  labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: uninstall}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: uninstall}
  template:
    metadata:
      labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: uninstall}
    spec:
      automountServiceAccountToken: false
      hostNetwork: true
      nodeSelector: {kubernetes.io/os: linux}
      tolerations:
      - {operator: Exists}
      initContainers:
      - name: uninstall
        image: towtank:0.9.0
        imagePullPolicy: IfNotPresent
        command: [/bin/sh, -ec]
        args:
        - |
          rm -f /host/etc/cni/net.d/10-towtank.conflist
          towtank-agent uninstall
          rm -f /host/opt/cni/bin/towtank-cni
          # The agent puts a copy there for Debian's containerd. On other nodes /usr may be read-only.
          [ ! -e /host/usr/lib/cni/towtank-cni ] || rm /host/usr/lib/cni/towtank-cni
        securityContext:
          privileged: true # sysctls, netfilter, and the namespaces of Pods
        volumeMounts:
        - {name: cni-bin, mountPath: /host/opt/cni/bin}
        - {name: usr-lib, mountPath: /host/usr/lib}
        - {name: cni-conf, mountPath: /host/etc/cni/net.d}
        - {name: ovs-run, mountPath: /run/openvswitch}
        - {name: run, mountPath: /run/towtank}
        - {name: lib, mountPath: /var/lib/towtank}
        - {name: xtables-lock, mountPath: /run/xtables.lock}
      # It is ready when the node is clean.
      containers:
      - name: done
        image: towtank:0.9.0
        imagePullPolicy: IfNotPresent
        command: [sleep, infinity]
      terminationGracePeriodSeconds: 0
      volumes:
      - name: cni-bin
        hostPath: {path: "/opt/cni/bin", type: DirectoryOrCreate}
      - name: usr-lib
        hostPath: {path: /usr/lib}
      - name: cni-conf
        hostPath: {path: "/etc/cni/net.d", type: DirectoryOrCreate}
      - name: ovs-run
        hostPath: {path: /run/openvswitch, type: DirectoryOrCreate}
      - name: run
        hostPath: {path: /run/towtank, type: DirectoryOrCreate}
      - name: lib
        hostPath: {path: /var/lib/towtank, type: DirectoryOrCreate}
      - name: xtables-lock
        hostPath: {path: /run/xtables.lock, type: FileOrCreate}
