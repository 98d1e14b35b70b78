package shell

import (
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"towtank/agent"
)

type fixedCollector []prometheus.Metric

func (fixedCollector) Describe(chan<- *prometheus.Desc) {}

func (f fixedCollector) Collect(out chan<- prometheus.Metric) {
	for _, m := range f {
		out <- m
	}
}

func TestPeerWithoutHandshakeIsReported(t *testing.T) {
	e := &agent.Encryption{Mode: "required", Peers: []agent.EncryptionPeer{{Node: "n2", State: agent.PeerNoHandshake}}}
	var text strings.Builder
	printEncryption(&text, e)
	if !strings.Contains(text.String(), "n2: no-handshake") {
		t.Errorf("the status is %q", text.String())
	}
	s, registry := &sample{prefix: AgentMetrics}, prometheus.NewRegistry()
	sampleEncryption(s, e)
	registry.MustRegister(fixedCollector(s.metrics))
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	got := map[string]float64{}
	for _, f := range families {
		for _, m := range f.GetMetric() {
			got[f.GetName()+" "+m.GetLabel()[0].GetValue()] = m.GetGauge().GetValue()
		}
	}
	if got["towtank_agent_encryption_peers no-handshake"] != 1 || got["towtank_agent_encryption_peers encrypted"] != 0 {
		t.Errorf("the metrics are %v", got)
	}
}
