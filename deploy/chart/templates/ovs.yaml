{{- if .Values.ovs.enabled }}
{{- $image := include "towtank.ovsImage" . }}
{{- if .Values.ovs.bridgedUplink }}
  {{- if ne .Values.ovs.datapath "netdev" }}
    {{- fail "ovs.bridgedUplink: needs ovs.datapath netdev, as the kernel datapath sends tunnels without a bridge" }}
  {{- else if regexMatch `:0\.[1-5]\.[^/]*$` $image }}
    {{- fail (printf "ovs.bridgedUplink: the image %s is too old; set ovs.tag to %s" $image .Chart.AppVersion) }}
  {{- end }}
{{- end }}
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
  updateStrategy: {type: {{ .Values.ovs.updateStrategy | default "OnDelete" }}}
  template:
    metadata:
      labels: {{ include "towtank.podLabels" (list .Values.ovs "ovs") }}
      {{- if or .Values.ovs.podAnnotations (not (include "towtank.keepsOVSTemplate" .)) }}
      annotations:
        # The other Pods of a draining node need the network until they have stopped.
        cluster-autoscaler.kubernetes.io/enable-ds-eviction: {{ include "towtank.eviction" .Values.ovs }}
        {{- include "towtank.podAnnotations" .Values.ovs }}
      {{- end }}
    spec:
      automountServiceAccountToken: false
      priorityClassName: system-node-critical
      hostNetwork: true
      {{- include "towtank.placement" .Values.ovs }}
      {{- include "towtank.pullSecrets" . }}
      {{- include "towtank.nodeTolerations" (dict "root" $ "tolerations" .Values.ovs.tolerations) }}
      containers:
      - name: ovsdb
        image: {{ $image }}
        imagePullPolicy: {{ .Values.image.pullPolicy }}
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
        image: {{ $image }}
        imagePullPolicy: {{ .Values.image.pullPolicy }}
        args: [switch]
        env:
        # system: the kernel's datapath (module openvswitch); netdev: in userspace.
        - {name: OVS_DATAPATH, value: {{ .Values.ovs.datapath }}}
        {{- with .Values.ovs.bridgedUplink }}
        - {name: OVS_UPLINK, value: {{ quote . }}}
        {{- end }}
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
        resources: {{- toYaml .Values.ovs.resources | nindent 10 }}
        securityContext:
          privileged: true # it loads the kernel module and makes network devices
        volumeMounts:
        - {name: run, mountPath: /run/openvswitch}
        - {name: modules, mountPath: /lib/modules, readOnly: true}
      {{- with .Values.ovs.bridgedUplink }}
      # Moves the node's addresses to the uplink's bridge, and back whenever ovs-vswitchd is down.
      - name: uplink
        image: {{ $image }}
        imagePullPolicy: {{ $.Values.image.pullPolicy }}
        command: [towtank-uplink]
        terminationMessagePolicy: FallbackToLogsOnError
        env:
        - {name: OVS_UPLINK, value: {{ quote . }}}
        resources:
          requests: {cpu: 50m, memory: 8Mi}
        securityContext:
          privileged: true # it changes addresses, netfilter and a sysctl
        volumeMounts:
        - {name: run, mountPath: /run/openvswitch}
      {{- end }}
      volumes:
      - name: run
        hostPath: {path: /run/openvswitch, type: DirectoryOrCreate}
      - name: db
        hostPath: {path: /var/lib/openvswitch, type: DirectoryOrCreate}
      - name: modules
        hostPath: {path: /lib/modules}
{{- end }}
