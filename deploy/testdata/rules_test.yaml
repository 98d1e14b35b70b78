# For promtool test rules: node1 is well, and node2 has each trouble from the tenth minute on.
rule_files: [../chart/files/rules.yaml]
tests:
- interval: 1m
  input_series:
  - {series: 'up{job="towtank-agent",node="node1"}', values: 1x30}
  - {series: 'up{job="towtank-agent",node="node2"}', values: 1x9 0x20}
  - {series: 'up{job="another",node="node1"}', values: 0x30}
  - {series: 'towtank_agent_ready{node="node1"}', values: 0x5 1x24}
  - {series: 'towtank_agent_ready{node="node2"}', values: 1x9 0x20}
  - {series: 'towtank_agent_switch_connected{node="node1"}', values: 1x9 0 1x20}
  - {series: 'towtank_agent_switch_connected{node="node2"}', values: 1x9 0x20}
  - {series: 'towtank_agent_units_quarantined{node="node1",kind="svcport"}', values: 0x30}
  - {series: 'towtank_agent_units_quarantined{node="node2",kind="svcport"}', values: 0x9 1x20}
  - {series: 'towtank_agent_api_outdated_seconds{node="node1"}', values: 0x30}
  - {series: 'towtank_agent_api_outdated_seconds{node="node2"}', values: 0x9 0+60x20}
  - {series: 'towtank_agent_isolated{node="node1"}', values: 0x9 1 0x20}
  - {series: 'towtank_agent_isolated{node="node2"}', values: 0x9 1x20}
  - {series: 'towtank_controller_leading{node="node1"}', values: 0x30}
  - {series: 'towtank_controller_leading{node="node2"}', values: 1x9 0x20}
  - {series: 'towtank_agent_encryption_peers{node="node1",state="encrypted"}', values: 1x30}
  - {series: 'towtank_agent_encryption_peers{node="node2",state="no-handshake"}', values: 0x8 1x21}
  - {series: 'towtank_agent_egresses_without_holder{node="node1"}', values: 0x9 1x20}
  - {series: 'towtank_agent_pool_addresses{node="node1",kind="Egress",state="working"}', values: 2x30}
  - {series: 'towtank_agent_pool_addresses{kind="Egress",state="doubtful",reason="OutsideSubnet"}', values: 1x30}
  - {series: 'towtank_agent_pool_addresses{kind="Egress",state="degraded",reason="NoTunnel"}', values: 0x9 1x20}
  - {series: 'towtank_agent_pool_addresses{kind="Service",state="down",reason="AllocationError"}', values: 0x10 1x19}
  - {series: 'towtank_agent_pool_free_addresses{node="node1",pool="full"}', values: 0x30}
  - {series: 'towtank_agent_pool_free_addresses{node="node1",pool="spare"}', values: 3x30}
  - {series: 'towtank_agent_lost_dependencies{node="node1",dependency="router"}', values: 0x9 1 0x20}
  - {series: 'towtank_agent_lost_dependencies{node="node2",dependency="router"}', values: 0x9 1x20}
  - {series: 'towtank_agent_cni_requests_total{node="node1",verb="ADD",code="0"}', values: 0+1x30}
  - {series: 'towtank_agent_cni_requests_total{node="node1",verb="ADD",code="11"}', values: 0x15 1x14}
  - {series: 'towtank_agent_cni_requests_total{node="node2",verb="ADD",code="11"}', values: 0x9 1+1x20}
  promql_expr_test:
  - {expr: 'ALERTS{alertstate="firing"}', eval_time: 11m}
  - expr: count by (alertname, node) (ALERTS{alertstate="firing"})
    eval_time: 25m
    exp_samples:
    - {labels: '{alertname="TowtankAgentDown",node="node2"}', value: 1}
    - {labels: '{alertname="TowtankAgentNotReady",node="node2"}', value: 1}
    - {labels: '{alertname="TowtankSwitchDisconnected",node="node2"}', value: 1}
    - {labels: '{alertname="TowtankUnitsRefused",node="node2"}', value: 1}
    - {labels: '{alertname="TowtankAPIOutdated",node="node2"}', value: 1}
    - {labels: '{alertname="TowtankNodeIsolated",node="node2"}', value: 1}
    - {labels: '{alertname="TowtankNoLeader"}', value: 1}
    - {labels: '{alertname="TowtankPeersWithoutEncryption"}', value: 1}
    - {labels: '{alertname="TowtankEgressWithoutHolder"}', value: 1}
    - {labels: '{alertname="TowtankPoolAddressDown"}', value: 1}
    - {labels: '{alertname="TowtankPoolAddressDegraded"}', value: 1}
    - {labels: '{alertname="TowtankPoolExhausted"}', value: 1}
    - {labels: '{alertname="TowtankDependencyLost",node="node2"}', value: 1}
    - {labels: '{alertname="TowtankCNICallsFailing",node="node2"}', value: 1}
# node1 cannot gossip with the other two. node4 has stopped, and its Pod is gone.
- interval: 1m
  input_series:
  - {series: towtank_controller_leading, values: 1x30}
  - {series: 'towtank_agent_ready{node="node1"}', values: 1x30}
  - {series: 'towtank_agent_ready{node="node2"}', values: 1x30}
  - {series: 'towtank_agent_ready{node="node3"}', values: 1x30}
  - {series: 'towtank_agent_ready{node="node4"}', values: 1x4 stale}
  - {series: 'towtank_agent_members{node="node1"}', values: 4x4 3x10 1x15}
  - {series: 'towtank_agent_members{node="node2"}', values: 4x4 3x25}
  promql_expr_test:
  - {expr: 'ALERTS{alertstate="firing"}', eval_time: 15m}
  - expr: count by (alertname, node) (ALERTS{alertstate="firing"})
    eval_time: 25m
    exp_samples:
    - {labels: '{alertname="TowtankGossipIncomplete",node="node1"}', value: 1}
# No agent is scraped.
- interval: 1m
  input_series:
  - {series: towtank_controller_leading, values: 1x30}
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 25m
    exp_samples:
    - {labels: '{alertname="TowtankNoAgentScraped"}', value: 1}
# One Service is scaled to zero, and another has lost its router.
- interval: 1m
  input_series:
  - {series: towtank_controller_leading, values: 1x30}
  - {series: towtank_agent_ready, values: 1x30}
  - {series: 'towtank_agent_pool_addresses{kind="Service",state="down",reason="NoEndpoints"}', values: 1x30}
  - {series: 'towtank_agent_pool_addresses{kind="Service",state="down",reason="NoRouter"}', values: 1x30}
  promql_expr_test:
  - expr: count by (alertname, reason) (ALERTS{alertstate="firing"})
    eval_time: 25m
    exp_samples:
    - {labels: '{alertname="TowtankPoolAddressDown",reason="NoRouter"}', value: 1}
