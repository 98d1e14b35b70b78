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
