# Towtank, whole: made of the other files here by go test ./deploy -update. docs/install.md says how to install it.
# Made of deploy/chart by make manifests.
# The custom resources of Towtank, under the names of Antrea's, so that its manifests work unchanged.
# What a schema cannot say (an ExternalIPPool that is not there, ranges that overlap, an end before its start) the
# controller reports in the conditions of the Egresses.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: egresses.crd.antrea.io
  labels: {app.kubernetes.io/name: towtank}
spec:
  group: crd.antrea.io
  scope: Cluster
  names: {kind: Egress, plural: egresses, singular: egress, shortNames: [eg]}
  versions:
  - name: v1beta1
    served: true
    storage: true
    subresources: {status: {}}
    additionalPrinterColumns: &columns
    - {name: EgressIP, type: string, jsonPath: .spec.egressIP, description: The source address that is wanted.}
    - {name: Pool, type: string, jsonPath: .spec.externalIPPool, description: The pool that it comes from.}
    - {name: EgressIPs, type: string, jsonPath: .spec.egressIPs, priority: 1, description: The source addresses of an Egress with several.}
    - {name: Node, type: string, jsonPath: .status.egressNode, description: The node that holds it.}
    - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
    schema: &schema
      openAPIV3Schema:
        type: object
        description: Egress says with which source address the traffic of the Pods it selects leaves the cluster.
        required: [spec]
        properties:
          apiVersion: {type: string}
          kind: {type: string}
          metadata: {type: object}
          spec:
            type: object
            required: [appliedTo]
            x-kubernetes-validations:
            - rule: oldSelf.hasValue() || (has(self.egressIP) && self.egressIP != '') || (has(self.externalIPPool) && self.externalIPPool != '') || (has(self.egressIPs) && size(self.egressIPs) > 0) || (has(self.externalIPPools) && size(self.externalIPPools) > 0)
              optionalOldSelf: true
              message: at least one of egressIP and externalIPPool, or of egressIPs and externalIPPools, is required
            - rule: (!has(self.egressIPs) || size(self.egressIPs) == 0) && (!has(self.externalIPPools) || size(self.externalIPPools) == 0) || (!has(self.egressIP) || self.egressIP == '') && (!has(self.externalIPPool) || self.externalIPPool == '')
              message: use either egressIP and externalIPPool, or the lists egressIPs and externalIPPools
            - rule: "!has(self.egressIPs) || !has(self.externalIPPools) || size(self.externalIPPools) == 0 || size(self.egressIPs) <= size(self.externalIPPools)"
              message: egressIPs has more addresses than externalIPPools has pools
            - rule: "!has(self.egressIPs) || has(self.externalIPPools) && size(self.externalIPPools) > 0 || self.egressIPs.all(a, a != '')"
              message: an address of egressIPs may only be empty if externalIPPools has a pool for it
            properties:
              appliedTo:
                type: object
                description: Both selectors missing select nothing.
                properties:
                  podSelector:
                    type: object
                    description: Missing, it selects all Pods of the selected Namespaces.
                    properties:
                      matchLabels:
                        type: object
                        additionalProperties: {type: string, maxLength: 63, pattern: '^(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?$'}
                      matchExpressions:
                        type: array
                        items:
                          type: object
                          required: [key, operator]
                          properties:
                            key: {type: string, pattern: '^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]$'}
                            operator: {type: string, enum: [In, NotIn, Exists, DoesNotExist]}
                            values: {type: array, items: {type: string, maxLength: 63, pattern: '^(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?$'}}
                          oneOf:
                          - properties: {operator: {enum: [In, NotIn]}, values: {minItems: 1}}
                            required: [values]
                          - properties: {operator: {enum: [Exists, DoesNotExist]}, values: {maxItems: 0}}
                  namespaceSelector:
                    type: object
                    description: Missing, it selects all Namespaces.
                    properties:
                      matchLabels:
                        type: object
                        additionalProperties: {type: string, maxLength: 63, pattern: '^(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?$'}
                      matchExpressions:
                        type: array
                        items:
                          type: object
                          required: [key, operator]
                          properties:
                            key: {type: string, pattern: '^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]$'}
                            operator: {type: string, enum: [In, NotIn, Exists, DoesNotExist]}
                            values: {type: array, items: {type: string, maxLength: 63, pattern: '^(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?$'}}
                          oneOf:
                          - properties: {operator: {enum: [In, NotIn]}, values: {minItems: 1}}
                            required: [values]
                          - properties: {operator: {enum: [Exists, DoesNotExist]}, values: {maxItems: 0}}
              egressIP:
                type: string
                description: The source address. Without externalIPPool whichever node has it owns it; with it and empty it is filled in from the pool.
                anyOf: [{format: ipv4}, {format: ipv6}, {maxLength: 0}]
                x-kubernetes-validations:
                - rule: "!isIP(self) || ip(self).isGlobalUnicast() || ip(self).isLinkLocalUnicast()"
                  message: want an address that a node can have
              egressIPs:
                type: array
                maxItems: 16
                description: In place of egressIP, several source addresses, as one of each family. A Pod leaves with one of each family.
                x-kubernetes-validations:
                - rule: self.all(a, a == '' || self.exists_one(b, a == b))
                  message: an address is there twice
                items:
                  type: string
                  maxLength: 45
                  anyOf: [{format: ipv4}, {format: ipv6}, {maxLength: 0}]
                  x-kubernetes-validations:
                  - rule: "!isIP(self) || ip(self).isGlobalUnicast() || ip(self).isLinkLocalUnicast()"
                    message: want an address that a node can have
              externalIPPool: {type: string}
              externalIPPools:
                type: array
                maxItems: 16
                description: In place of externalIPPool, the pools of egressIPs, in the same order.
                items: {type: string, minLength: 1, maxLength: 253}
              bandwidth:
                type: object
                description: Limits the traffic of this Egress, in bits per second and bits.
                required: [rate, burst]
                properties:
                  rate:
                    type: string
                    maxLength: 64
                    x-kubernetes-validations:
                    - rule: isQuantity(self) && quantity(self).isGreaterThan(quantity('0'))
                      message: want a quantity above 0 as 500k or 10M
                  burst:
                    type: string
                    maxLength: 64
                    x-kubernetes-validations:
                    - rule: isQuantity(self) && quantity(self).isGreaterThan(quantity('0'))
                      message: want a quantity above 0 as 500k or 10M
          status:
            type: object
            properties:
              egressNode: {type: string}
              egressIP:
                type: string
                anyOf: [{format: ipv4}, {format: ipv6}, {maxLength: 0}]
              egressIPs:
                type: array
                description: All addresses in use, if there are several.
                items: {type: string, anyOf: [{format: ipv4}, {format: ipv6}]}
              conditions:
                type: array
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys: [type]
                items:
                  type: object
                  required: [type, status]
                  properties:
                    type: {type: string}
                    status: {type: string, enum: ["True", "False", Unknown]}
                    lastTransitionTime: {type: string, format: date-time, nullable: true}
                    reason: {type: string}
                    message: {type: string}
                    node: {type: string, description: In IPAssigned the node that has the address or cannot hold it.}
                    address: {type: string, description: The address that a node's own condition is about.}
  # What old manifests say. It has the same fields, so that the API server needs no help to convert objects.
  - name: v1alpha2
    served: true
    storage: false
    deprecated: true
    deprecationWarning: crd.antrea.io/v1alpha2 Egress is deprecated; use crd.antrea.io/v1beta1, which has the same fields
    subresources: {status: {}}
    additionalPrinterColumns: *columns
    schema: *schema
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: externalippools.crd.antrea.io
  labels: {app.kubernetes.io/name: towtank}
spec:
  group: crd.antrea.io
  scope: Cluster
  names: {kind: ExternalIPPool, plural: externalippools, singular: externalippool, shortNames: [eip]}
  versions:
  - name: v1beta1
    served: true
    storage: true
    subresources: {status: {}}
    additionalPrinterColumns: &columns
    - {name: Total, type: integer, jsonPath: .status.usage.total, description: Addresses that it has.}
    - {name: Used, type: integer, jsonPath: .status.usage.used, description: Addresses that are given.}
    - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
    schema: &schema
      openAPIV3Schema:
        type: object
        description: ExternalIPPool is a set of addresses for Egresses, and the nodes that may hold them.
        required: [spec]
        properties:
          apiVersion: {type: string}
          kind: {type: string}
          metadata: {type: object}
          spec:
            type: object
            required: [ipRanges, nodeSelector]
            properties:
              ipRanges:
                type: array
                minItems: 1
                maxItems: 100
                x-kubernetes-validations:
                - rule: oldSelf.all(r, r in self)
                  message: ranges cannot be changed or removed
                items:
                  type: object
                  properties:
                    cidr: {type: string, format: cidr, maxLength: 49}
                    start:
                      type: string
                      maxLength: 45
                      anyOf: [{format: ipv4}, {format: ipv6}]
                    end:
                      type: string
                      maxLength: 45
                      anyOf: [{format: ipv4}, {format: ipv6}]
                  oneOf:
                  - required: [cidr]
                    not: {anyOf: [{required: [start]}, {required: [end]}]}
                  - required: [start, end]
                    not: {required: [cidr]}
              subnetInfo:
                type: object
                description: The subnet of the addresses, if it is not the nodes' own.
                required: [gateway, prefixLength]
                x-kubernetes-validations:
                - rule: "!isIP(self.gateway) || self.prefixLength < (ip(self.gateway).family() == 4 ? 32 : 128)"
                  message: prefixLength must be less than the length of an address
                properties:
                  gateway:
                    type: string
                    maxLength: 45
                    anyOf: [{format: ipv4}, {format: ipv6}]
                  prefixLength: {type: integer, format: int32, minimum: 1, maximum: 127}
                  vlan: {type: integer, format: int32, minimum: 0, maximum: 4094}
              nodeSelector:
                type: object
                description: The nodes that may hold addresses; an empty one selects all.
                properties:
                  matchLabels:
                    type: object
                    additionalProperties: {type: string, maxLength: 63, pattern: '^(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?$'}
                  matchExpressions:
                    type: array
                    items:
                      type: object
                      required: [key, operator]
                      properties:
                        key: {type: string, pattern: '^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]$'}
                        operator: {type: string, enum: [In, NotIn, Exists, DoesNotExist]}
                        values: {type: array, items: {type: string, maxLength: 63, pattern: '^(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?$'}}
                      oneOf:
                      - properties: {operator: {enum: [In, NotIn]}, values: {minItems: 1}}
                        required: [values]
                      - properties: {operator: {enum: [Exists, DoesNotExist]}, values: {maxItems: 0}}
          status:
            type: object
            properties:
              usage:
                type: object
                properties:
                  total: {type: integer}
                  used: {type: integer}
  # What old manifests say. It has the same fields, so that the API server needs no help to convert objects.
  - name: v1alpha2
    served: true
    storage: false
    deprecated: true
    deprecationWarning: crd.antrea.io/v1alpha2 ExternalIPPool is deprecated; use crd.antrea.io/v1beta1, which has the same fields
    subresources: {status: {}}
    additionalPrinterColumns: *columns
    schema: *schema
---
# Written by agents and the controller: which Pod has which address.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: ippools.crd.antrea.io
  labels: {app.kubernetes.io/name: towtank}
spec:
  group: crd.antrea.io
  scope: Cluster
  names: {kind: IPPool, plural: ippools, singular: ippool, shortNames: [ipp]}
  versions:
  - name: v1beta1
    served: true
    storage: true
    subresources: {status: {}}
    additionalPrinterColumns:
    - {name: Total, type: integer, jsonPath: .status.usage.total, description: Addresses that it has.}
    - {name: Used, type: integer, jsonPath: .status.usage.used, description: Addresses that are not free.}
    - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
    schema:
      openAPIV3Schema:
        type: object
        description: IPPool is a set of addresses for Pods.
        required: [spec]
        properties:
          apiVersion: {type: string}
          kind: {type: string}
          metadata: {type: object}
          spec:
            type: object
            required: [ipRanges]
            properties:
              ipRanges:
                type: array
                minItems: 1
                maxItems: 100
                x-kubernetes-validations:
                - rule: oldSelf.all(r, r in self)
                  message: ranges cannot be changed or removed
                items:
                  type: object
                  properties:
                    cidr: {type: string, format: cidr, maxLength: 49}
                    start:
                      type: string
                      maxLength: 45
                      anyOf: [{format: ipv4}, {format: ipv6}]
                    end:
                      type: string
                      maxLength: 45
                      anyOf: [{format: ipv4}, {format: ipv6}]
                  oneOf:
                  - required: [cidr]
                    not: {anyOf: [{required: [start]}, {required: [end]}]}
                  - required: [start, end]
                    not: {required: [cidr]}
              subnetInfo:
                type: object
                description: The subnet of the addresses; its gateway is never given.
                required: [gateway, prefixLength]
                x-kubernetes-validations:
                - rule: "!isIP(self.gateway) || self.prefixLength < (ip(self.gateway).family() == 4 ? 32 : 128)"
                  message: prefixLength must be less than the length of an address
                properties:
                  gateway:
                    type: string
                    maxLength: 45
                    anyOf: [{format: ipv4}, {format: ipv6}]
                  prefixLength: {type: integer, format: int32, minimum: 1, maximum: 127}
                  vlan: {type: integer, format: int32, minimum: 0, maximum: 4094}
          status:
            type: object
            properties:
              ipAddresses:
                type: array
                description: The addresses that are not free, and whose they are.
                items:
                  type: object
                  required: [ipAddress, phase, owner]
                  properties:
                    ipAddress: {type: string}
                    phase: {type: string, enum: [Allocated, Reserved]}
                    owner:
                      type: object
                      properties:
                        pod:
                          type: object
                          required: [name, namespace, containerID, node]
                          properties:
                            name: {type: string}
                            namespace: {type: string}
                            containerID: {type: string}
                            ifName: {type: string}
                            node: {type: string}
                        statefulSet:
                          type: object
                          required: [name, namespace, index]
                          properties:
                            name: {type: string}
                            namespace: {type: string}
                            index: {type: integer}
              usage:
                type: object
                properties:
                  total: {type: integer}
                  used: {type: integer}
---
# Written by the controller, read by agents with membership=egressgroup.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: egressgroups.crd.antrea.io
  labels: {app.kubernetes.io/name: towtank}
spec:
  group: crd.antrea.io
  scope: Cluster
  names: {kind: EgressGroup, plural: egressgroups, singular: egressgroup}
  versions:
  - name: v1beta1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        description: EgressGroup is the Pods that the Egress of the same name applies to.
        properties:
          apiVersion: {type: string}
          kind: {type: string}
          metadata: {type: object}
          groupMembers:
            type: array
            items:
              type: object
              required: [pod]
              properties:
                pod:
                  type: object
                  required: [namespace, name]
                  properties:
                    namespace: {type: string}
                    name: {type: string}
---
# Made of deploy/chart by make manifests.
# Open vSwitch on every node, apart from the agent, so that a new agent leaves it running. Nodes with an Open vSwitch of
# their own do without: its sockets have to be in /run/openvswitch, and the bridge has to be there (docs/install.md).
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
    spec:
      automountServiceAccountToken: false
      priorityClassName: system-node-critical
      hostNetwork: true
      nodeSelector: {kubernetes.io/os: linux}
      tolerations:
      - {operator: Exists}
      containers:
      - name: ovsdb
        image: towtank-ovs:0.2.0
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
        image: towtank-ovs:0.2.0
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
---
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
# docs/configuration.md has every field.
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
      annotations: # agents read their settings when they start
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
        image: towtank:0.2.0
        imagePullPolicy: IfNotPresent
        command: [/bin/sh, -ec]
        args:
        - |
          # A node that lacks something keeps its network plugin. If that is ours, the agent starts and says it in
          # Events.
          [ -e /host/etc/cni/net.d/10-towtank.conflist ] ||
            towtank-agent preflight --settings=/etc/towtank/settings.yaml
          install -m 0755 /usr/local/bin/towtank-cni /host/opt/cni/bin/towtank-cni.new
          mv /host/opt/cni/bin/towtank-cni.new /host/opt/cni/bin/towtank-cni
          # k3s and others have them elsewhere, or not at all. These need glibc on the node.
          for plugin in loopback portmap; do
            [ -e /host/opt/cni/bin/$plugin ] || install -m 0755 /usr/lib/cni/$plugin /host/opt/cni/bin/$plugin
          done
          install -m 0644 /etc/towtank/10-towtank.conflist /host/etc/cni/net.d/10-towtank.conflist.new
          # The runtime takes the newest version that it knows itself; an older portmap would then refuse every Pod.
          echo '{"cniVersion":"1.0.0"}' | CNI_COMMAND=VERSION /host/opt/cni/bin/portmap | grep -q '"1.1.0"' ||
            sed -i 's/, "1.1.0"//' /host/etc/cni/net.d/10-towtank.conflist.new
          mv /host/etc/cni/net.d/10-towtank.conflist.new /host/etc/cni/net.d/10-towtank.conflist
          rm -f /host/etc/cni/net.d/10-antrea.conflist # the runtime would take it first
        securityContext:
          privileged: true # SELinux lets nobody else write there
        volumeMounts:
        - {name: settings, mountPath: /etc/towtank, readOnly: true}
        - {name: cni-bin, mountPath: /host/opt/cni/bin}
        - {name: cni-conf, mountPath: /host/etc/cni/net.d}
        - {name: ovs-run, mountPath: /run/openvswitch}
      containers:
      - name: agent
        image: towtank:0.2.0
        imagePullPolicy: IfNotPresent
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
# Made of deploy/chart by make manifests.
# Without it the cluster autoscaler removes no node that has one of them.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: towtank-controller
  namespace: kube-system
  labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: controller}
spec:
  maxUnavailable: 100%
  selector:
    matchLabels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: controller}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: towtank-controller
  namespace: kube-system
  labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: controller}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: towtank-controller
  labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: controller}
rules:
- {apiGroups: [crd.antrea.io], resources: [egresses], verbs: [get, list, watch, update]}
- {apiGroups: [crd.antrea.io], resources: [egresses/status, externalippools/status], verbs: [update]}
- {apiGroups: [crd.antrea.io], resources: [externalippools], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [services], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [services/status], verbs: [update]}
- {apiGroups: [crd.antrea.io], resources: [ippools], verbs: [list, watch]}
- {apiGroups: [crd.antrea.io], resources: [ippools/status], verbs: [update]}
- {apiGroups: [""], resources: [nodes], verbs: [get, list, watch]}
- {apiGroups: [apps], resources: [statefulsets], verbs: [get, list, watch]}
# With --membership=egressgroup only.
- {apiGroups: [crd.antrea.io], resources: [egressgroups], verbs: [create, list, watch, update]}
- {apiGroups: [""], resources: [pods, namespaces], verbs: [list, watch]}
- {apiGroups: [""], resources: [events], verbs: [create, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: towtank-controller
  labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: controller}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: towtank-controller}
subjects:
- {kind: ServiceAccount, name: towtank-controller, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: towtank-controller
  namespace: kube-system
  labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: controller}
rules:
- {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create]}
- {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [towtank-controller], verbs: [get, update]}
- {apiGroups: [""], resources: [secrets], resourceNames: [towtank-gossip], verbs: [get, update]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: towtank-controller
  namespace: kube-system
  labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: controller}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: towtank-controller}
subjects:
- {kind: ServiceAccount, name: towtank-controller, namespace: kube-system}
---
# The controller gives Egresses their addresses from ExternalIPPools. It needs crds.yaml. One of its Pods leads.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: towtank-controller
  namespace: kube-system
  labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: controller}
spec:
  replicas: 2
  selector:
    matchLabels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: controller}
  template:
    metadata:
      labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: controller}
    spec:
      serviceAccountName: towtank-controller
      priorityClassName: system-cluster-critical
      nodeSelector: {kubernetes.io/os: linux}
      tolerations:
      - {key: node-role.kubernetes.io/control-plane, operator: Exists, effect: NoSchedule}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm:
              topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: controller}
      containers:
      - name: controller
        image: towtank:0.2.0
        imagePullPolicy: IfNotPresent
        command: [towtank-controller]
        args:
        - --membership=local
        - --metrics-address=:10353
        env:
        - name: POD_NAMESPACE
          valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
        ports:
        - {name: metrics, containerPort: 10353}
        livenessProbe:
          httpGet: {port: metrics, path: /healthz}
          periodSeconds: 10
          timeoutSeconds: 6
          failureThreshold: 3
        readinessProbe:
          httpGet: {port: metrics, path: /readyz}
          periodSeconds: 5
          timeoutSeconds: 6
        resources:
          requests:
            cpu: 10m
            memory: 32Mi
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          runAsNonRoot: true
          runAsUser: 65532
          capabilities: {drop: [ALL]}
          seccompProfile: {type: RuntimeDefault}
