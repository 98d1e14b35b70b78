package view_test

import (
	"net/http/httptest"
	"net/netip"
	"testing"

	"towtank/agent/observe/flowrecord"
	"towtank/internal/diagnose/observe"
	"towtank/internal/view"
)

// The map of towtank observe --view grows while it is open, and keeps the user's filter.
func TestMapOfSeenConnections(t *testing.T) {
	p := open(t)
	pod := func(namespace, name string) flowrecord.End {
		return flowrecord.End{Namespace: namespace, Workload: name}
	}
	front := pod("shop", "web")
	db := pod("shop", "db")
	var graph observe.Graph
	add := func(client, server flowrecord.End, port uint16, verdict flowrecord.Verdict, policy string) {
		graph.AddRecord(&flowrecord.Record{Policy: policy, Direction: "ingress",
			Edge: flowrecord.Edge{Client: client, Server: server, Protocol: "TCP", Port: port, Verdict: verdict}})
	}
	add(flowrecord.End{Node: "n1"}, front, 8080, flowrecord.Allowed, "")
	add(front, db, 5432, flowrecord.Allowed, "")
	add(front, pod("shop", "cache"), 6379, flowrecord.Audited, "NetworkPolicy shop/cache")
	add(front, flowrecord.End{Address: netip.MustParseAddr("203.0.113.7")}, 443, flowrecord.Allowed, "")
	server := httptest.NewServer(view.RequireKey("k", view.Seen(graph.JSON)))
	defer server.Close()
	defer func() { p.ok(p.Open("about:blank")) }() // the page would report that the server is gone
	p.ok(p.Open(server.URL + "/?key=k"))
	p.wait(`document.querySelectorAll("#map .link").length == 4`)

	p.do(`document.getElementById("map-notable").click()`)
	add(pod("default", "stranger"), db, 5432, flowrecord.Dropped, "NetworkPolicy shop/db")
	add(pod("default", "stranger"), db, 5432, flowrecord.Dropped, "NetworkPolicy shop/db")
	p.wait(`document.getElementById("reach-note").textContent == "6 connections, 3 of them denied."`)
	p.wantTitles("#map .link", "default/stranger → shop/db on 5432: dropped",
		"shop/web → shop/cache on 6379: denied, but only audited")
	p.want(`getComputedStyle(document.querySelector("#map .link.dropped .line")).stroke`, "rgb(171, 43, 29)")

	p.do(`document.getElementById("map-notable").click()`)
	p.mouse("#map .ports.dropped")
	p.want(`document.getElementById("map-choice").textContent`,
		"default/stranger → shop/db on 5432: dropped. 2 connections, by NetworkPolicy shop/db (ingress). ")
	p.shot("seen")
}
