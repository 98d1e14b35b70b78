groups:
- name: towtank
  rules:
  - alert: TowtankAgentDown
    expr: up{job="towtank-agent"} == 0
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: No Pod starts on {{ $labels.node }}, and its Services and policies do not change.
      description: Read the log of its Pod of the DaemonSet towtank-agent. If that runs, open port 10352 to Prometheus.
  - alert: TowtankNoAgentScraped
    expr: absent(towtank_agent_ready)
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: Prometheus has the metrics of no agent, so most alerts of Towtank cannot fire.
      description: Check that the DaemonSet towtank-agent has Pods, and that Prometheus selects the PodMonitor towtank.
  - alert: TowtankAgentNotReady
    expr: towtank_agent_ready == 0
    for: 10m
    labels: {severity: critical}
    annotations:
      summary: The agent on {{ $labels.node }} is not ready, although its Node may look healthy.
      description: Run towtank-agent status in that node's agent. It prints the reason.
  - alert: TowtankSwitchDisconnected
    expr: towtank_agent_switch_connected == 0
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: The agent on {{ $labels.node }} does not reach Open vSwitch.
      description: Read the log of that node's Pod of the DaemonSet towtank-ovs, or of its own ovs-vswitchd.
  - alert: TowtankUnitsRefused
    expr: towtank_agent_units_quarantined > 0
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: Open vSwitch or Linux on {{ $labels.node }} refuses what a unit of the kind {{ $labels.kind }} needs.
      description: Run towtank-agent status in that node's agent. It names the unit and the error.
  - alert: TowtankAPIOutdated
    expr: towtank_agent_api_outdated_seconds > 300
    labels: {severity: warning}
    annotations:
      summary: The agent on {{ $labels.node }} has not reached the API server for five minutes.
      description: Check the way from that node to the API server. With proxyAll, check the value apiServer.host.
  - alert: TowtankNodeIsolated
    expr: towtank_agent_isolated == 1
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: The agent on {{ $labels.node }} has lost other nodes and its router, so it takes over no addresses.
      description: Check that node's uplink, and whether its default router replies to ARP or neighbour discovery.
  - alert: TowtankGossipIncomplete
    expr: (towtank_agent_members < scalar(sum(towtank_agent_ready))) and (towtank_agent_ready == 1)
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: The agent on {{ $labels.node }} cannot gossip with all ready agents, so addresses may not fail over.
      description: Run towtank check. Firewalls must accept port 10351 by its number, and not by connection state.
  - alert: TowtankNoLeader
    expr: absent(towtank_controller_leading == 1)
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: No controller leads, so new Egresses and Services get no address from a pool.
      description: Read the logs of the Deployment towtank-controller, and look at its Lease in kube-system.
  - alert: TowtankEgressWithoutHolder
    expr: max(towtank_agent_egresses_without_holder) > 0
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: No healthy node holds the address of an Egress, so its Pods are cut off or use another address.
      description: Run kubectl describe egress. The conditions IPAllocated and IPAssigned give the reason.
  - alert: TowtankPoolAddressDown
    expr: max by (kind, reason) (towtank_agent_pool_addresses{state="down",reason!="NoEndpoints"}) > 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: An address of the kind {{ $labels.kind }} does not work, for the reason {{ $labels.reason }}.
      description: Run towtank check, which names the object.
  - alert: TowtankPoolAddressDegraded
    expr: max by (kind, reason) (towtank_agent_pool_addresses{state="degraded"}) > 0
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: An address of the kind {{ $labels.kind }} works only in part, for the reason {{ $labels.reason }}.
      description: Run towtank check, which names the object.
  # A pool may be full on purpose, so this fires only while an allocation fails.
  - alert: TowtankPoolExhausted
    expr: >-
      min by (pool) (towtank_agent_pool_free_addresses) == 0
      and on () towtank_agent_pool_addresses{reason="AllocationError"} > 0
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: The ExternalIPPool {{ $labels.pool }} has no free address, and an Egress or a Service is waiting for one.
      description: Add a range to the pool, or delete the Egresses and Services that no longer need their addresses.
  - alert: TowtankDependencyLost
    expr: towtank_agent_lost_dependencies > 0
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: Node {{ $labels.node }} has lost its {{ $labels.dependency }}, so pool addresses have less redundancy.
      description: Read the log of that node's agent. The line "Offering pool addresses" names the link or the router.
  - alert: TowtankCNICallsFailing
    expr: sum by (node, verb) (rate(towtank_agent_cni_requests_total{verb=~"ADD|DEL",code!="0"}[5m])) > 0
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: CNI {{ $labels.verb }} keeps failing on {{ $labels.node }}, so Pods do not start or stop there.
      description: Run kubectl describe pod for a Pod that waits on that node. Its Events have the agent's error.
  - alert: TowtankPeersWithoutEncryption
    expr: count(towtank_agent_encryption_peers{state!="encrypted"} > 0)
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: Some nodes have no WireGuard session, so traffic between them is unencrypted or dropped.
      description: Run towtank check, which names the nodes. A node that is down has no session either.
