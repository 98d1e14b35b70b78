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
