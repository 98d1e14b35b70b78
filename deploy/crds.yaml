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
