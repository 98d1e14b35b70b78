package observe

import (
	"net/netip"
	"strings"
	"testing"

	"towtank/agent/observe/flowrecord"
)

func TestDomainNamesAreKept(t *testing.T) {
	server := flowrecord.End{Address: netip.MustParseAddr("52.1.1.1"), Name: "api.example.com"}
	client := flowrecord.End{Address: netip.MustParseAddr("10.0.1.2"), Namespace: "shop", Pod: "web", Node: "n1"}
	edge := flowrecord.Edge{Client: client, Server: server, Protocol: "TCP", Port: 443}
	r := flowrecord.Record{Node: "n1", Edge: edge}
	objects := &Objects{}
	objects.Complete(&r)
	joined := flowrecord.Join([]flowrecord.Count{{Edge: r.Edge, Node: "n1", Count: 1}}, objects.Name)
	if r.Server != server || joined[0].Server != server {
		t.Errorf("the record has %#v, and its count %#v", r.Server, joined[0].Server)
	}
	var g Graph
	g.AddRecord(&r)
	if drawn := string(g.JSON()); !strings.Contains(drawn, "api.example.com on 443/tcp") {
		t.Error(drawn)
	}
}
