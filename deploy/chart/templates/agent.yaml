{{- include "towtank.check" . }}
{{- $debian := eq .Values.cni.binDir "/opt/cni/bin" }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: towtank-agent
  namespace: kube-system
  labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: agent}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: towtank-agent
  labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: agent}
rules:
- {apiGroups: [""], resources: [services], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [services/status], verbs: [update]}
- {apiGroups: [""], resources: [nodes, pods, namespaces], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [nodes/status], verbs: [patch]}
- {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
- {apiGroups: [networking.k8s.io], resources: [networkpolicies], verbs: [list, watch]}
- {apiGroups: [networking.k8s.io], resources: [servicecidrs], verbs: [list]}
- {apiGroups: [policy.networking.k8s.io], resources: [clusternetworkpolicies], verbs: [list, watch]}
- {apiGroups: [crd.antrea.io], resources: [egresses], verbs: [get, list, watch]}
- {apiGroups: [crd.antrea.io], resources: [egresses/status], verbs: [update]}
- {apiGroups: [crd.antrea.io], resources: [externalippools, egressgroups], verbs: [list, watch]}
- {apiGroups: [crd.antrea.io], resources: [ippools], verbs: [get, list, watch]}
- {apiGroups: [crd.antrea.io], resources: [ippools/status], verbs: [update]}
- {apiGroups: [""], resources: [events], verbs: [create, patch]}
# Read only on a node that Antrea left, to find out whether taking it over would drop a protection.
- {apiGroups: [crd.antrea.io], resources: [clusternetworkpolicies, networkpolicies], verbs: [list]}
- {apiGroups: [policy.networking.k8s.io], resources: [adminnetworkpolicies, baselineadminnetworkpolicies], verbs: [list]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [antrea-config], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: towtank-agent
  labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: agent}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: towtank-agent}
subjects:
- {kind: ServiceAccount, name: towtank-agent, namespace: kube-system}
{{- if dig "admissionPolicy" "enabled" true .Values.AsMap }}
---
{{ .Files.Get "files/admission.yaml" | trim }}
{{- end }}
---
# docs/reference/settings.md has every field.
apiVersion: v1
kind: ConfigMap
metadata:
  name: towtank-agent
  namespace: kube-system
  labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: agent}
data:
  settings.yaml: |
    {{- toYaml .Values.settings | nindent 4 }}
  10-towtank.conflist: |
    {
      "cniVersion": "1.0.0",
      "cniVersions": ["1.0.0", "1.1.0"],
      "name": "towtank",
      "plugins": [
        {"type": "towtank-cni"},
        {"type": "portmap", "capabilities": {"portMappings": true}}
        {{- range .Values.cni.plugins }},
        {{ toJson . }}
        {{- end }}
      ]
    }
---
# The keys with which the agents talk to each other. The controller puts the first one in.
apiVersion: v1
kind: Secret
metadata:
  name: towtank-gossip
  namespace: kube-system
  labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: agent}
---
# The agent of every node. It needs crds.yaml, and ovs.yaml unless the nodes run an Open vSwitch of their own.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: towtank-agent
  namespace: kube-system
  labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: agent}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: agent}
  {{- $pause := .Values.agent.minReadySeconds }}
  {{- if and (kindIs "invalid" $pause) .Values.settings.proxyAll }}{{ $pause = 30 }}{{ end }}
  {{- with $pause }}
  minReadySeconds: {{ . }}
  {{- end }}
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: {maxUnavailable: 10%}
  template:
    metadata:
      labels: {{ include "towtank.podLabels" (list .Values.agent "agent") }}
      annotations:
        # The other Pods of a draining node need the network until they have stopped.
        cluster-autoscaler.kubernetes.io/enable-ds-eviction: {{ include "towtank.eviction" .Values.agent }}
        # Agents read their settings when they start.
        towtank.io/settings: {{ list .Values.settings .Values.cni.plugins | toJson | sha1sum | quote }}
        {{- include "towtank.podAnnotations" .Values.agent }}
    spec:
      serviceAccountName: towtank-agent
      priorityClassName: system-node-critical
      hostNetwork: true
      dnsPolicy: Default # the cluster's DNS may not work before the agent does
      # What is on the node goes on working without the agent: there is nothing to wait for.
      terminationGracePeriodSeconds: 10
      {{- include "towtank.placement" .Values.agent }}
      {{- include "towtank.pullSecrets" . }}
      {{- include "towtank.nodeTolerations" (dict "root" $ "tolerations" .Values.agent.tolerations) }}
      initContainers:
      - name: install-cni
        image: {{ include "towtank.image" (list . "towtank") }}
        imagePullPolicy: {{ .Values.image.pullPolicy }}
        terminationMessagePolicy: FallbackToLogsOnError # towtank check reports the message
        command: [/bin/sh, -ec]
        args:
        - |
          # A node that lacks something keeps its network plugin. If that is ours, the agent starts and says it in
          # Events.
          [ -e /host/etc/cni/net.d/10-towtank.conflist ] ||
            towtank-agent preflight --settings=/etc/towtank/settings.yaml
          dirs=/host/opt/cni/bin
          {{- if $debian }}
          # Debian's containerd looks only in /usr/lib/cni. If that is a link, the node's owner has dealt with it.
          if grep -Eqs '^[^#]*bin_dirs? *=.*/usr/lib/cni' /node/etc/containerd/config.toml &&
            [ ! -L /host/usr/lib/cni ] && mkdir -p /host/usr/lib/cni && [ -w /host/usr/lib/cni ]; then
            dirs="$dirs /host/usr/lib/cni"
          fi
          {{- end }}
          install -m 0644 /etc/towtank/10-towtank.conflist /host/etc/cni/net.d/10-towtank.conflist.new
          for dir in $dirs; do
            install -m 0755 /usr/local/bin/towtank-cni $dir/towtank-cni.new
            mv $dir/towtank-cni.new $dir/towtank-cni
            # k3s and others have them elsewhere, or not at all. An existing file may belong to a package, so it stays.
            # So does a link, whose target may be missing only in this container.
            for plugin in loopback portmap; do
              [ -e $dir/$plugin ] || [ -L $dir/$plugin ] ||
                { install -m 0755 /usr/lib/cni/$plugin $dir/$plugin.new && mv $dir/$plugin.new $dir/$plugin; }
            done
            # The runtime takes the newest version that it knows itself; an older portmap would then refuse every Pod.
            echo '{"cniVersion":"1.0.0"}' | CNI_COMMAND=VERSION $dir/portmap | grep -q '"1.1.0"' ||
              sed -i 's/, "1.1.0"//' /host/etc/cni/net.d/10-towtank.conflist.new
          done
          mv /host/etc/cni/net.d/10-towtank.conflist.new /host/etc/cni/net.d/10-towtank.conflist
          rm -f /host/etc/cni/net.d/10-antrea.conflist # the runtime would take it first
        securityContext:
          privileged: true # SELinux lets nobody else write there
        volumeMounts:
        - {name: settings, mountPath: /etc/towtank, readOnly: true}
        - {name: cni-bin, mountPath: /host/opt/cni/bin}
        - {name: cni-conf, mountPath: /host/etc/cni/net.d}
        {{- if $debian }}
        - {name: etc, mountPath: /node/etc, readOnly: true}
        - {name: usr-lib, mountPath: /host/usr/lib}
        {{- end }}
        - {name: ovs-run, mountPath: /run/openvswitch}
      containers:
      - name: agent
        image: {{ include "towtank.image" (list . "towtank") }}
        imagePullPolicy: {{ .Values.image.pullPolicy }}
        terminationMessagePolicy: FallbackToLogsOnError # towtank check reports the message
        command: [towtank-agent]
        args:
        - --settings=/etc/towtank/settings.yaml
        - --metrics-address={{ ternary "" "127.0.0.1" .Values.monitoring.enabled }}:10352
        - --gossip-keys=/etc/towtank-gossip
        - --cni-conf-dir=/etc/cni/net.d
        {{- include "towtank.logLevel" . }}
        env:
        - name: NODE_NAME
          valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
        {{- with .Values.apiServer.host }}
        - {name: KUBERNETES_SERVICE_HOST, value: {{ quote . }}}
        - {name: KUBERNETES_SERVICE_PORT, value: {{ quote $.Values.apiServer.port }}}
        {{- end }}
        ports: # no Pod with one of these as a host port is scheduled here
        - {name: geneve, containerPort: 6081, protocol: UDP}
        - {name: gossip-tcp, containerPort: 10351, protocol: TCP}
        - {name: gossip-udp, containerPort: 10351, protocol: UDP}
        {{- if has .Values.settings.encryption (list "preferred" "required") }}
        - {name: wireguard, containerPort: 10354, protocol: UDP}
        {{- end }}
        - {name: metrics, containerPort: 10352, protocol: TCP}
        # It may have to wait for the API server, for an hour if need be, and for the Node's Pod networks.
        startupProbe:
          httpGet: {host: 127.0.0.1, port: 10352, path: /healthz}
          periodSeconds: 2
          failureThreshold: 1800
        livenessProbe:
          httpGet: {host: 127.0.0.1, port: 10352, path: /healthz}
          periodSeconds: 10
          timeoutSeconds: 6
          failureThreshold: 3
        readinessProbe:
          httpGet: {host: 127.0.0.1, port: 10352, path: /readyz}
          periodSeconds: 5
          timeoutSeconds: 6
        resources: {{- toYaml .Values.agent.resources | nindent 10 }}
        securityContext:
          privileged: true # sysctls, netfilter, and the namespaces of Pods
        volumeMounts:
        - {name: settings, mountPath: /etc/towtank, readOnly: true}
        - {name: gossip, mountPath: /etc/towtank-gossip, readOnly: true}
        - {name: cni-conf, mountPath: /etc/cni/net.d, readOnly: true}
        - {name: ovs-run, mountPath: /run/openvswitch}
        - {name: run, mountPath: /run/towtank}
        - {name: lib, mountPath: /var/lib/towtank}
        - {name: netns, mountPath: /run/netns, mountPropagation: HostToContainer}
        - {name: xtables-lock, mountPath: /run/xtables.lock}
        - {name: modules, mountPath: /lib/modules, readOnly: true}
      volumes:
      - name: settings
        configMap: {name: towtank-agent}
      - name: gossip
        secret: {secretName: towtank-gossip, defaultMode: 0400}
      - name: cni-bin
        hostPath: {path: {{ quote .Values.cni.binDir }}, type: DirectoryOrCreate}
      - name: cni-conf
        hostPath: {path: {{ quote .Values.cni.confDir }}, type: DirectoryOrCreate}
      {{- if $debian }}
      # Every node has these two. A path below them could not be created on a node where they are read-only.
      - name: etc
        hostPath: {path: /etc}
      - name: usr-lib
        hostPath: {path: /usr/lib}
      {{- end }}
      - name: ovs-run
        hostPath: {path: /run/openvswitch, type: DirectoryOrCreate}
      - name: run
        hostPath: {path: /run/towtank, type: DirectoryOrCreate}
      - name: lib
        hostPath: {path: /var/lib/towtank, type: DirectoryOrCreate}
      - name: netns
        hostPath: {path: /run/netns, type: DirectoryOrCreate}
      - name: xtables-lock
        hostPath: {path: /run/xtables.lock, type: FileOrCreate}
      - name: modules
        hostPath: {path: /lib/modules}
