package flowrecord_test

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"towtank/agent/observe/flowrecord"
)

func bare(address string) flowrecord.End {
	return flowrecord.End{Address: netip.MustParseAddr(address)}
}

func pod(workload, address, node string) flowrecord.End {
	return flowrecord.End{Address: netip.MustParseAddr(address), Namespace: "shop", Pod: workload + "-" + address,
		Kind: "Deployment", Workload: workload, Node: node}
}

// count returns n connections to port 80, in the given hour.
func count(
	node string, client, server flowrecord.End, verdict flowrecord.Verdict, n uint64, hour int,
) flowrecord.Count {
	at := time.Date(2026, 1, 1, hour, 0, 0, 0, time.UTC)
	edge := flowrecord.Edge{Client: client, Server: server, Protocol: "TCP", Port: 80, Verdict: verdict}
	return flowrecord.Count{Edge: edge, Node: node, Count: n, First: at, Last: at}
}

func TestJoin(t *testing.T) {
	web := pod("web", "10.0.1.2", "n1")
	db := pod("db", "10.0.2.2", "n2")
	leaves := func(v flowrecord.Verdict, n uint64, hour int) flowrecord.Count {
		c := count("n1", web, bare("10.0.2.2"), v, n, hour)
		c.Service = "shop/db"
		return c
	}
	arrives := func(v flowrecord.Verdict, n uint64, hour int) flowrecord.Count {
		return count("n2", bare("10.0.1.2"), db, v, n, hour)
	}
	gateway := flowrecord.End{Address: netip.MustParseAddr("10.0.2.1"), Node: "n2"}
	// The API server shows only a Pod that has had the address of db since 10 o'clock.
	namer := func(a netip.Addr, at time.Time) flowrecord.End {
		if a == db.Address && at.Hour() >= 10 {
			return pod("cache", "10.0.2.2", "n2")
		}
		return flowrecord.End{}
	}
	for name, c := range map[string]struct {
		counts []flowrecord.Count
		want   []string
	}{
		"both nodes count a connection": {
			[]flowrecord.Count{leaves(flowrecord.Allowed, 3, 1), arrives(flowrecord.Allowed, 3, 1)},
			[]string{"shop/web shop/db [shop/db] allowed 3 false"}},
		"the server's node drops it": {
			[]flowrecord.Count{leaves(flowrecord.Allowed, 3, 1), arrives(flowrecord.Dropped, 3, 1)},
			[]string{"shop/web shop/db [shop/db] dropped 3 false"}},
		"the client's node audits it": {
			[]flowrecord.Count{leaves(flowrecord.Audited, 3, 1), arrives(flowrecord.Allowed, 3, 1)},
			[]string{"shop/web shop/db [shop/db] audited 3 false"}},
		"a policy changes meanwhile": {
			[]flowrecord.Count{leaves(flowrecord.Allowed, 5, 1), arrives(flowrecord.Allowed, 3, 1),
				arrives(flowrecord.Dropped, 2, 1)},
			[]string{"shop/web shop/db [shop/db] allowed 3 false", "shop/web shop/db [shop/db] dropped 2 false"}},
		"the client's address is reused": {
			[]flowrecord.Count{leaves(flowrecord.Allowed, 1, 1), arrives(flowrecord.Allowed, 1, 1),
				arrives(flowrecord.Dropped, 2, 5),
				count("n1", pod("job", "10.0.1.2", "n1"), bare("10.0.2.2"), flowrecord.Allowed, 2, 5)},
			[]string{"shop/job shop/db [] dropped 2 false", "shop/web shop/db [shop/db] allowed 1 false"}},
		"the server's node is not read": {
			[]flowrecord.Count{leaves(flowrecord.Allowed, 1, 1), leaves(flowrecord.Allowed, 2, 11)},
			[]string{"shop/web 10.0.2.2 [shop/db] allowed 1 false", "shop/web shop/cache [shop/db] allowed 2 false"}},
		"replicas are added up": {
			[]flowrecord.Count{count("n2", pod("web", "10.0.2.3", "n2"), db, flowrecord.Allowed, 1, 1),
				count("n2", pod("web", "10.0.2.4", "n2"), db, flowrecord.Allowed, 2, 1)},
			[]string{"shop/web shop/db [] allowed 3 false"}},
		"a node dials its own Pod and another": {
			[]flowrecord.Count{count("n2", gateway, db, flowrecord.Allowed, 1, 1),
				count("n1", gateway, web, flowrecord.Allowed, 2, 1)},
			[]string{"node/n2 shop/db [] allowed 1 true", "node/n2 shop/web [] allowed 2 false"}},
	} {
		var got []string
		for _, c := range flowrecord.Join(c.counts, namer) {
			line := fmt.Sprint(c.Client, " ", c.Server, " [", c.Service, "] ", c.Verdict, " ", c.Count, c.Local)
			got = append(got, line)
		}
		if diff := cmp.Diff(c.want, got); diff != "" {
			t.Errorf("%s (-want +got):\n%s", name, diff)
		}
	}
}

func TestOwner(t *testing.T) {
	for _, c := range [][4]string{
		{"ReplicaSet", "web-5d8f7", "5d8f7", "Deployment web"},
		{"ReplicaSet", "web-v2", "", "ReplicaSet web-v2"},
		{"Job", "backup-29473920", "", "CronJob backup"},
		{"Job", "migrate-42", "", "Job migrate-42"},
		{"StatefulSet", "db", "", "StatefulSet db"},
	} {
		if kind, name := flowrecord.Owner(c[0], c[1], c[2]); kind+" "+name != c[3] {
			t.Errorf("%s %s: got %s %s, want %s", c[0], c[1], kind, name, c[3])
		}
	}
}
