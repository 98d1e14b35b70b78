# Made of deploy/chart by make manifests.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: towtank-agent
  namespace: kube-system
  labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: agent}
---
# The keys with which the agents talk to each other. The controller puts the first one in.
apiVersion: v1
kind: Secret
metadata:
  name: towtank-gossip
  namespace: kube-system
  labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: agent}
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
    membership: local
    networkPolicy: enforce
    proxyAll: false
    serviceCIDRs: []
    trafficMode: encap
    tunnelType: geneve
  10-towtank.conflist: |
    {
      "cniVersion": "1.0.0",
      "cniVersions": ["1.0.0", "1.1.0"],
      "name": "towtank",
      "plugins": [
        {"type": "towtank-cni"},
        {"type": "portmap", "capabilities": {"portMappings": true}}
      ]
    }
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
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: {maxUnavailable: 10%}
  template:
    metadata:
      labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: agent}
      annotations:
        # The other Pods of a draining node need the network until they have stopped.
        cluster-autoscaler.kubernetes.io/enable-ds-eviction: "false"
        # Agents read their settings when they start.
        towtank.io/settings: "b806bcbc9df20d3381a7d63290ea5f4b229156c2"
    spec:
      serviceAccountName: towtank-agent
      priorityClassName: system-node-critical
      hostNetwork: true
      dnsPolicy: Default # the cluster's DNS may not work before the agent does
      # What is on the node goes on working without the agent: there is nothing to wait for.
      terminationGracePeriodSeconds: 10
      nodeSelector: {kubernetes.io/os: linux}
      tolerations:
      - {operator: Exists}
      initContainers:
      - name: install-cni
        image: towtank:0.9.0
        imagePullPolicy: IfNotPresent
        terminationMessagePolicy: FallbackToLogsOnError # towtank check reports the message
        command: [/bin/sh, -ec]
        args:
        - |
          # A node that lacks something keeps its network plugin. If that is ours, the agent starts and says it in
          # Events.
          [ -e /host/etc/cni/net.d/10-towtank.conflist ] ||
            towtank-agent preflight --settings=/etc/towtank/settings.yaml
          dirs=/host/opt/cni/bin
          # Debian's containerd looks only in /usr/lib/cni. If that is a link, the node's owner has dealt with it.
          if grep -Eqs '^[^#]*bin_dirs? *=.*/usr/lib/cni' /node/etc/containerd/config.toml &&
            [ ! -L /host/usr/lib/cni ] && mkdir -p /host/usr/lib/cni && [ -w /host/usr/lib/cni ]; then
            dirs="$dirs /host/usr/lib/cni"
          fi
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
        - {name: etc, mountPath: /node/etc, readOnly: true}
        - {name: usr-lib, mountPath: /host/usr/lib}
        - {name: ovs-run, mountPath: /run/openvswitch}
      containers:
      - name: agent
        image: towtank:0.9.0
        imagePullPolicy: IfNotPresent
        terminationMessagePolicy: FallbackToLogsOnError # towtank check reports the message
        command: [towtank-agent]
        args:
        - --settings=/etc/towtank/settings.yaml
        - --metrics-address=127.0.0.1:10352
        - --gossip-keys=/etc/towtank-gossip
        - --cni-conf-dir=/etc/cni/net.d
        env:
        - name: NODE_NAME
          valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
        ports: # no Pod with one of these as a host port is scheduled here
        - {name: geneve, containerPort: 6081, protocol: UDP}
        - {name: gossip-tcp, containerPort: 10351, protocol: TCP}
        - {name: gossip-udp, containerPort: 10351, protocol: UDP}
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
        resources:
          requests:
            cpu: 100m
            memory: 128Mi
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
        hostPath: {path: "/opt/cni/bin", type: DirectoryOrCreate}
      - name: cni-conf
        hostPath: {path: "/etc/cni/net.d", type: DirectoryOrCreate}
      # Every node has these two. A path below them could not be created on a node where they are read-only.
      - name: etc
        hostPath: {path: /etc}
      - name: usr-lib
        hostPath: {path: /usr/lib}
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
---
# RBAC cannot limit a right to one node or to some fields. This policy does, so that the token of one node can write
# only what that node's agent writes. It covers every resource that the ClusterRole towtank-agent may write.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: towtank-agent
  labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: agent}
spec:
  failurePolicy: Fail
  # The API server's defaults are spelled out, because Argo CD would show them as a permanent difference.
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {}
    resourceRules:
    - apiGroups: [""]
      apiVersions: ["*"]
      scope: "*"
      operations: [UPDATE]
      resources: [nodes/status, services/status]
    - {apiGroups: [""], apiVersions: ["*"], scope: "*", operations: [CREATE, UPDATE], resources: [events]}
    - apiGroups: [crd.antrea.io]
      apiVersions: ["*"]
      scope: "*"
      operations: [UPDATE]
      resources: [egresses/status, ippools/status]
  matchConditions:
  - name: agent # in any namespace, since a kustomization that moves the agents would not change this text
    expression: request.userInfo.username.matches('^system:serviceaccount:[^:]+:towtank-agent$')
  variables:
  - name: node
    expression: request.userInfo.?extra[?'authentication.kubernetes.io/node-name'][?0].orValue('')
  - {name: resource, expression: request.resource.resource}
  - {name: new, expression: dyn(object)}
  - {name: old, expression: dyn(oldObject)}
  - {name: annotations, expression: "variables.new.metadata.?annotations.orValue({})"}
  - {name: oldAnnotations, expression: "variables.old.metadata.?annotations.orValue({})"}
  - {name: conditions, expression: "variables.new.?status.?conditions.orValue([])"}
  - {name: oldConditions, expression: "variables.old.?status.?conditions.orValue([])"}
  # Conditions as [type, status, reason, message]. Agents of other versions may drop further fields.
  - name: said
    expression: >-
      variables.conditions.map(c, [c.?type, c.?status, c.?reason, c.?message].map(field, string(field.orValue(''))))
  - name: oldSaid
    expression: >-
      variables.oldConditions.map(c, [c.?type, c.?status, c.?reason, c.?message].map(field, string(field.orValue(''))))
  - {name: ingress, expression: "variables.new.?status.?loadBalancer.?ingress.orValue([])"}
  - {name: oldIngress, expression: "variables.old.?status.?loadBalancer.?ingress.orValue([])"}
  - name: egressIPs
    expression: >-
      variables.old.spec.?egressIPs.orValue([]) + (has(variables.old.spec.egressIP) ? [variables.old.spec.egressIP] : [])
  # The addresses that Pods have of an IPPool, as [node, namespace/name, address]. A pool may have thousands, so no
  # expression below compares each with each.
  - name: pods
    expression: >-
      variables.new.?status.?ipAddresses.orValue([]).map(a, a.?owner.?pod.hasValue(), [
        string(a.owner.pod.?node.orValue('')),
        string(a.owner.pod.?namespace.orValue('')) + '/' + string(a.owner.pod.?name.orValue('')),
        string(a.ipAddress)])
  - name: oldPods
    expression: >-
      variables.old.?status.?ipAddresses.orValue([]).map(a, a.?owner.?pod.hasValue(), [
        string(a.owner.pod.?node.orValue('')),
        string(a.owner.pod.?namespace.orValue('')) + '/' + string(a.owner.pod.?name.orValue('')),
        string(a.ipAddress)])
  - {name: oldOwn, expression: "variables.oldPods.filter(p, p[0] == variables.node)"}
  - {name: taken, expression: "variables.pods.filter(p, p[0] == variables.node && !(p in variables.oldOwn))"}
  - {name: takers, expression: "variables.taken.map(p, p[1])"}
  validations:
  - message: the token is not bound to a Pod on a node
    reason: Forbidden
    expression: variables.node != ''
  - message: an agent may not change metadata, except for the WireGuard public key and the addresses of a Node
    reason: Forbidden
    expression: >-
      variables.resource == 'events' || ['labels', 'finalizers', 'ownerReferences', 'generateName'].all(
        field, variables.new.metadata[?field] == variables.old.metadata[?field]) &&
      [variables.annotations, variables.oldAnnotations].all(annotations, annotations.all(key,
        variables.resource == 'nodes' && key in ['towtank.io/wireguard-public-key', 'towtank.io/transport-addresses',
          'towtank.io/corrected-addresses', 'towtank.io/subnets'] ||
        variables.annotations[?key] == variables.oldAnnotations[?key]))
  - message: an agent may change only its own Node
    reason: Forbidden
    expression: variables.resource != 'nodes' || variables.old.metadata.name == variables.node
  - message: of a Node, an agent may only set the condition NetworkUnavailable to False
    reason: Forbidden
    expression: >-
      variables.resource != 'nodes' ||
      [variables.new.status, variables.old.status].all(status, status.all(field,
        field == 'conditions' || variables.new.status[?field] == variables.old.status[?field])) &&
      variables.conditions.map(c, c.type) == variables.oldConditions.map(c, c.type) &&
      variables.conditions.all(c, c in variables.oldConditions || c.type == 'NetworkUnavailable' && c.status == 'False')
  - message: an agent may change only a LoadBalancer Service that asks for an address from a pool
    reason: Forbidden
    expression: >-
      variables.resource != 'services' || variables.old.spec.type == 'LoadBalancer' &&
      variables.old.metadata.?annotations[?'service.antrea.io/external-ip-pool'].orValue('') != ''
  - message: an agent may not change a Service's address, or name another node as its holder
    reason: Forbidden
    expression: >-
      variables.resource != 'services' || variables.ingress == variables.oldIngress ||
      variables.oldSaid.exists(c, c[0] == 'IPAllocated' && c[1] == 'True') &&
      size(variables.ingress) == 1 && size(variables.oldIngress) > 0 && variables.ingress.all(i,
        i.?ip == variables.oldIngress[0].?ip && i.?ipMode.orValue('VIP') == 'VIP' && !has(i.ports) &&
        i.?hostname.orValue('') in ['', string(variables.oldIngress[0].?hostname.orValue('')),
          isIP(variables.node) ? 'node-' + variables.node : variables.node])
  # Any agent reports that no node holds an address, and removes the condition of a deleted node.
  - message: an agent may write only the conditions IPAssigned, TunnelAvailable and that of its own node
    reason: Forbidden
    expression: >-
      !(variables.resource in ['services', 'egresses']) ||
      variables.said.all(c,
        c[0] in ['IPAssigned', 'TunnelAvailable', 'Node/' + variables.node] ||
        variables.resource == 'egresses' && c[0].startsWith('Address/') || c in variables.oldSaid) &&
      variables.oldSaid.all(c,
        c[0] in ['IPAssigned', 'TunnelAvailable'] || c[0].startsWith('Node/') ||
        variables.resource == 'egresses' && c[0].startsWith('Address/') || c in variables.said)
  - message: an agent may not name another node as the holder of an Egress IP
    reason: Forbidden
    expression: >-
      variables.resource != 'egresses' ||
      variables.new.?status.?egressNode.orValue('') in
        ['', variables.node, string(variables.old.?status.?egressNode.orValue(''))] &&
      variables.new.?status.?conditions.orValue([]).all(c,
        !string(c.type).startsWith('Address/') || c.?node.orValue('') in ['', variables.node] ||
        variables.old.?status.?conditions.orValue([]).exists(o, o.type == c.type && o.?node.orValue('') == c.node))
  # The agent also reads notations that isIP refuses, such as leading zeros.
  - message: an agent may report only the addresses in the spec of an Egress
    reason: Forbidden
    expression: >-
      variables.resource != 'egresses' ||
      (variables.new.?status.?egressIPs.orValue([]) + [variables.new.?status.?egressIP.orValue('')]).all(a,
        a == '' || a == variables.old.?status.?egressIP.orValue('') ||
        a in variables.old.?status.?egressIPs.orValue([]) ||
        variables.egressIPs.exists(wanted, wanted != '' && (!isIP(wanted) || isIP(a) && ip(a) == ip(wanted))))
  # A Pod that is recreated on this node takes its address along from the node before.
  - message: an agent may take and release addresses only for Pods of its own node
    reason: Forbidden
    expression: >-
      variables.resource != 'ippools' ||
      variables.pods.filter(p, p[0] != variables.node && !(p[1] in variables.takers)) ==
        variables.oldPods.filter(p, p[0] != variables.node && !(p[1] in variables.takers))
  - message: an agent may not take an address that another Pod has
    reason: Forbidden
    expression: >-
      variables.resource != 'ippools' ||
      variables.taken.all(t, isIP(t[2]) && ip.isCanonical(t[2]) && variables.pods.exists_one(p, p[2] == t[2])) &&
      variables.pods.all(p, p[0] == variables.node || !(p[1] in variables.takers) || p in variables.oldPods)
  - message: an agent may write only its own Events
    reason: Forbidden
    expression: >-
      variables.resource != 'events' || (request.operation == 'CREATE' ? [variables.new] : [variables.new, variables.old])
      .all(e, e.?source.?component.orValue('') == 'towtank-agent' && e.?source.?host.orValue('') == variables.node &&
        e.?reportingComponent.orValue('') in ['', 'towtank-agent'] &&
        e.?reportingInstance.orValue('') in ['', variables.node] &&
        (e.involvedObject.?kind.orValue('') != 'Node' || e.involvedObject.?name.orValue('') == variables.node))
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: towtank-agent
  labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: agent}
spec:
  policyName: towtank-agent
  validationActions: [Deny]
