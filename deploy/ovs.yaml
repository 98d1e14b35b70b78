# Made of deploy/chart by make manifests.
# Open vSwitch on every node, apart from the agent, so that a new agent leaves it running. Nodes with an Open vSwitch of
# their own do without: its sockets must be in /run/openvswitch, and the bridge must exist (docs/reference/nodes.md).
#
# A new Open vSwitch holds up new connections for a moment, so it comes node by node: delete the Pod when it suits.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: towtank-ovs
  namespace: kube-system
  labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: ovs}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: ovs}
  updateStrategy: {type: OnDelete}
  template:
    metadata:
      labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: ovs}
      annotations:
        # The other Pods of a draining node need the network until they have stopped.
        cluster-autoscaler.kubernetes.io/enable-ds-eviction: "false"
    spec:
      automountServiceAccountToken: false
      priorityClassName: system-node-critical
      hostNetwork: true
      nodeSelector: {kubernetes.io/os: linux}
      tolerations:
      - {operator: Exists}
      containers:
      - name: ovsdb
        image: towtank-ovs:0.9.0
        imagePullPolicy: IfNotPresent
        args: [db]
        livenessProbe:
          exec: {command: [ovs-vsctl, --timeout=5, --no-wait, show]}
          periodSeconds: 10
          timeoutSeconds: 6
          failureThreshold: 3
        resources:
          requests: {cpu: 10m, memory: 32Mi}
        securityContext:
          privileged: true # SELinux lets nobody else write there
        volumeMounts:
        - {name: run, mountPath: /run/openvswitch}
        - {name: db, mountPath: /var/lib/openvswitch}
      - name: ovs-vswitchd
        image: towtank-ovs:0.9.0
        imagePullPolicy: IfNotPresent
        args: [switch]
        env:
        # system: the kernel's datapath (module openvswitch); netdev: in userspace.
        - {name: OVS_DATAPATH, value: system}
        startupProbe:
          exec: {command: [towtank-ovs, ready]}
          periodSeconds: 1
          timeoutSeconds: 6
          failureThreshold: 60
        livenessProbe:
          exec: {command: [towtank-ovs, ready]}
          periodSeconds: 10
          timeoutSeconds: 6
          failureThreshold: 3
        # Without a request it would get next to nothing on a busy node, and new connections would wait for it.
        resources:
          requests:
            cpu: 200m
            memory: 128Mi
        securityContext:
          privileged: true # it loads the kernel module and makes network devices
        volumeMounts:
        - {name: run, mountPath: /run/openvswitch}
        - {name: modules, mountPath: /lib/modules, readOnly: true}
      volumes:
      - name: run
        hostPath: {path: /run/openvswitch, type: DirectoryOrCreate}
      - name: db
        hostPath: {path: /var/lib/openvswitch, type: DirectoryOrCreate}
      - name: modules
        hostPath: {path: /lib/modules}
