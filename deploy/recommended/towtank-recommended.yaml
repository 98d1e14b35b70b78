# Made of deploy/chart by make manifests.
# All of Towtank with the recommended settings. See docs/plugin/install.md.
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
    - {name: EgressIP, type: string, jsonPath: ".spec['egressIP','egressIPs']", description: The source address that is wanted.}
    - {name: Pool, type: string, jsonPath: ".spec['externalIPPool','externalIPPools']", description: The pool that it comes from.}
    - {name: EgressIPs, type: string, jsonPath: .spec.egressIPs, priority: 1, description: The source addresses of an Egress with several.}
    - {name: Node, type: string, jsonPath: .status.egressNode, description: The node that holds it.}
    - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
    # New columns come last, because scripts read columns by position.
    # The column shows the first match. Without the space after the bracket, the path would be read as a single filter.
    - name: Problem
      type: string
      jsonPath: .status.conditions[ ?(@.warning),?(@.status=="False"),?(@.type=="Unused")]['warning','reason']
      description: Why the Egress may not work. Its conditions have the details.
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
              to:
                type: array
                maxItems: 64
                description: The destinations that this Egress applies to, by default all. The longest CIDR decides, then the oldest Egress.
                items:
                  type: object
                  required: [cidr]
                  x-kubernetes-validations:
                  - rule: isCIDR(self.cidr)
                    message: cidr must be a network such as 203.0.113.0/24
                  - rule: "!has(self.except) || !isCIDR(self.cidr) || self.except.all(e, isCIDR(e) && cidr(self.cidr).containsCIDR(e))"
                    message: each entry of except must be a network inside cidr
                  properties:
                    cidr: {type: string, maxLength: 49}
                    except: {type: array, maxItems: 16, items: {type: string, maxLength: 49}}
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
                    warning: {type: string, description: Why the address may not work although a node holds it.}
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
        x-kubernetes-validations:
        # CEL cannot order IP addresses. IPv4 addresses are compared as numbers. IPv6 addresses are compared as texts,
        # which works only if they differ in the last group alone. A reversed range has no addresses, so it may go.
        - rule: >-
            oldSelf.spec.ipRanges.all(r, r in self.spec.ipRanges || has(r.start) && (
            r.start.contains(':') != r.end.contains(':') || (r.start.contains(':') ?
              ip.isCanonical(r.start) && ip.isCanonical(r.end) && r.start.find('.*:') == r.end.find('.*:') &&
              (size(r.start) == size(r.end) ? r.start > r.end : size(r.start) > size(r.end)) :
            ((int(r.start.split('.')[0]) * 256 + int(r.start.split('.')[1])) * 256 +
              int(r.start.split('.')[2])) * 256 + int(r.start.split('.')[3]) >
            ((int(r.end.split('.')[0]) * 256 + int(r.end.split('.')[1])) * 256 +
              int(r.end.split('.')[2])) * 256 + int(r.end.split('.')[3])))) ||
            has(oldSelf.status) && has(oldSelf.status.addresses) &&
            (!has(oldSelf.status.addresses.allocated) || oldSelf.status.addresses.allocated.all(a,
            self.spec.ipRanges.exists(r,
            has(r.cidr) ? cidr(r.cidr).containsIP(a.start) && cidr(r.cidr).containsIP(a.end) :
            r.start.contains(':') || a.start.contains(':') ?
              r.start.find('.*:') == a.start.find('.*:') && r.end.find('.*:') == a.end.find('.*:') &&
              (size(r.start) == size(a.start) ? r.start <= a.start : size(r.start) < size(a.start)) &&
              (size(a.end) == size(r.end) ? a.end <= r.end : size(a.end) < size(r.end)) :
            ((int(r.start.split('.')[0]) * 256 + int(r.start.split('.')[1])) * 256 +
              int(r.start.split('.')[2])) * 256 + int(r.start.split('.')[3]) <=
            ((int(a.start.split('.')[0]) * 256 + int(a.start.split('.')[1])) * 256 +
              int(a.start.split('.')[2])) * 256 + int(a.start.split('.')[3]) &&
            ((int(a.end.split('.')[0]) * 256 + int(a.end.split('.')[1])) * 256 +
              int(a.end.split('.')[2])) * 256 + int(a.end.split('.')[3]) <=
            ((int(r.end.split('.')[0]) * 256 + int(r.end.split('.')[1])) * 256 +
              int(r.end.split('.')[2])) * 256 + int(r.end.split('.')[3]))))
          message: the ranges must keep every allocated address, as listed in status.addresses.allocated
          fieldPath: .spec.ipRanges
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
              addresses:
                type: object
                properties:
                  allocated:
                    type: array
                    description: Ranges that cover the addresses in use.
                    maxItems: 32
                    items:
                      type: object
                      required: [start, end]
                      properties:
                        start: {type: string, maxLength: 45}
                        end: {type: string, maxLength: 45}
                        cidr: {type: string, maxLength: 49}
                  released:
                    type: array
                    description: Free addresses that were used before, the oldest first. They are allocated last.
                    items: {type: string}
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
  # The null makes kubectl apply remove Antrea's conversion webhook, also if Helm has installed it.
  conversion: {strategy: None, webhook: null}
  versions:
  - name: v1beta1
    served: true
    storage: true
    subresources: {status: {}}
    additionalPrinterColumns:
    - {name: Total, type: integer, jsonPath: .status.usage.total, description: Addresses that it has.}
    - {name: Used, type: integer, jsonPath: .status.usage.used, description: Addresses that are not free.}
    - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
    schema: &poolSchema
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
                # A reversed range may go. The rule of ExternalIPPool explains how addresses are compared.
                # A range may also lose the fields of v1alpha2.
                - rule: >-
                    oldSelf.all(r, r in self ||
                    has(r.gateway) && self.exists(n, has(r.cidr) ? has(n.cidr) && n.cidr == r.cidr :
                      has(n.start) && n.start == r.start && n.end == r.end) ||
                    has(r.start) && (
                    r.start.contains(':') != r.end.contains(':') || (r.start.contains(':') ?
                      ip.isCanonical(r.start) && ip.isCanonical(r.end) && r.start.find('.*:') == r.end.find('.*:') &&
                      (size(r.start) == size(r.end) ? r.start > r.end : size(r.start) > size(r.end)) :
                    ((int(r.start.split('.')[0]) * 256 + int(r.start.split('.')[1])) * 256 +
                      int(r.start.split('.')[2])) * 256 + int(r.start.split('.')[3]) >
                    ((int(r.end.split('.')[0]) * 256 + int(r.end.split('.')[1])) * 256 +
                      int(r.end.split('.')[2])) * 256 + int(r.end.split('.')[3]))))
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
                    # The API server would drop these fields from the pools that Antrea has stored as v1alpha2.
                    gateway:
                      type: string
                      description: Kept from v1alpha2 and ignored; use subnetInfo.
                      maxLength: 45
                      anyOf: [{format: ipv4}, {format: ipv6}]
                    prefixLength: {type: integer, description: Kept from v1alpha2 and ignored; use subnetInfo.}
                    vlan: {type: integer, description: Kept from v1alpha2 and ignored; use subnetInfo.}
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
                          required: [name, namespace, containerID]  # Antrea records no node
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
  # Antrea 1 stored pools in this version, and a definition must list every version that was ever stored.
  - name: v1alpha2
    served: false
    storage: false
    schema: *poolSchema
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
        image: towtank-ovs:0.8.0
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
        image: towtank-ovs:0.8.0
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
    defaults: "0.8"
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
        towtank.io/settings: "8390ccd69990de3a3fbe2891bd88eabd459e6b11"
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
        image: towtank:0.8.0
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
        image: towtank:0.8.0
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
---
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
# With the setting releaseOutOfService only.
- {apiGroups: [""], resources: [pods], verbs: [get]}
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
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxUnavailable: 50%} # a replica that waits for a node does not keep an old one running
  selector:
    matchLabels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: controller}
  template:
    metadata:
      labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: controller}
      annotations: # the controller reads the settings when it starts
        towtank.io/settings: "a3217a5e845bec4a831e59804b34e1975e47f89a"
    spec:
      serviceAccountName: towtank-controller
      priorityClassName: system-cluster-critical
      nodeSelector: {kubernetes.io/os: linux}
      tolerations:
      - {key: node-role.kubernetes.io/control-plane, operator: Exists, effect: NoSchedule}
      # Replicas that were placed before other nodes joined share a node. Replace them soon if that node fails.
      - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
      - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
      # With DoNotSchedule, the second replica waits for a second node, even if that node is not ready yet.
      topologySpreadConstraints:
      - topologyKey: kubernetes.io/hostname
        maxSkew: 1
        whenUnsatisfiable: DoNotSchedule
        matchLabelKeys: [pod-template-hash]
        labelSelector:
          matchLabels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: controller}
      containers:
      - name: controller
        image: towtank:0.8.0
        imagePullPolicy: IfNotPresent
        terminationMessagePolicy: FallbackToLogsOnError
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
        volumeMounts:
        - {name: settings, mountPath: /etc/towtank, readOnly: true}
      volumes:
      - name: settings
        configMap: {name: towtank-agent, optional: true}
