package stepdeps_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"towtank/scenarios/fuzz/stepdeps"
	"towtank/scenarios/lang"
)

const manifests = `
-- web.yaml --
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80}]}
-- db.yaml --
apiVersion: v1
kind: Service
metadata: {name: db, namespace: default}
spec: {selector: {app: db}, ports: [{port: 80}]}
-- egress.yaml --
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: out}
spec: {appliedTo: {podSelector: {}}, externalIPPool: pool}
`

func parse(t *testing.T, steps string) *lang.File {
	t.Helper()
	f, err := lang.Parse("test.scenario", []byte(steps+manifests))
	if err != nil {
		t.Fatal(err)
	}
	f.Lines = slices.DeleteFunc(f.Lines, func(l lang.Line) bool { return l.Step == nil })
	return f
}

// In these scenarios, exactly the steps with the comment "# free" can be removed one at a time.
func TestOfLast(t *testing.T) {
	for name, steps := range map[string]string{
		"a flow that an earlier probe has opened": `
			option ip=dual
			nodes n1 n2
			pod default/client node=n1
			pod default/a node=n1 app=web
			pod default/b node=n1
			pod default/db node=n2 app=db # free
			patch pod default/b {"metadata":{"labels":{"app":"web"}}}
			apply web.yaml
			apply db.yaml # free
			apply egress.yaml
			settle
			probe default/client -> svc/default/web sport=3000
			probe default/a -> svc/default/web # free
			probe default/client -> svc/default/db # free
			expect-clean n1 # free
			agent n2 restart
			pod-terminate default/a
			settle # free
			settle # free
			probe default/client -> svc/default/web sport=3000 expect ok backend=default/a`,
		"connections that are named": `
			nodes n1
			pod default/client node=n1
			pod default/db node=n1 app=db
			pod default/idle node=n1 # free
			apply db.yaml
			apply web.yaml
			probe default/db -> svc/default/db as=first
			open c default/client -> svc/default/web
			open other default/db -> svc/default/web # free
			send other # free
			send c
			pod-delete backend/first
			send c expect ok`,
		"the address of a Pod": `
			nodes n1
			pod default/earlier node=n1
			pod default/a node=n1
			pod default/b node=n1
			probe default/a -> default/b expect ok source=10.10.1.3`,
		"the holder of an address": `
			nodes n1 n2
			label node/n2 egress=yes
			pod default/a node=n1 # free
			apply egress.yaml
			probe node/n1 -> node/n2 # free
			node-down n2
			advance 1m
			expect-owner 172.18.0.50 node=n1`,
		"the writes of an agent": `
			nodes n1
			pod default/a node=n1
			mark
			probe node/n1 -> default/a
			expect-clean n1 # free
			expect-writes n1 switch=0`,
	} {
		f := parse(t, steps)
		original := stepdeps.OfLast(f)
		for i, line := range f.Lines[:len(f.Lines)-1] {
			smaller := &lang.File{Lines: slices.Delete(slices.Clone(f.Lines), i, i+1), Files: f.Files}
			if got := original.KeptIn(stepdeps.OfLast(smaller)); got != strings.Contains(line.Comment, "free") {
				t.Errorf("%s: can %q be removed? got %t", name, line.Step, got)
			}
		}
	}
}

func TestManifestsMustStay(t *testing.T) {
	f := parse(t, "nodes n1\napply web.yaml\nprobe node/n1 -> svc/default/web expect ok")
	original := stepdeps.OfLast(f)
	f.Files[0].Data = []byte(strings.Replace(string(f.Files[0].Data), "selector: {app: web}, ", "", 1))
	if original.KeptIn(stepdeps.OfLast(f)) {
		t.Error("the Service may lose its selector")
	}
}

// A stream that should lose nothing needs no fault, but a fault that begins must also end.
func TestFaultsOfAStreamGoTogether(t *testing.T) {
	const steps = "nodes n1\npod default/a node=n1\nstream s node/n1 -> default/a every=1s\n%sstream-stop s expect %s"
	const both = "agent n1 kill\nagent n1 start\n"
	for _, c := range []struct {
		faults, expectation string
		want                bool
	}{
		{"", "lost=0", true},
		{"", "lost<=3", true},
		{"agent n1 kill\n", "lost=0", false},
		{"", "lost=3", false},
		{"", "lost=0 source=node/n1", false},
	} {
		original := stepdeps.OfLast(parse(t, fmt.Sprintf(steps, both, c.expectation)))
		smaller := stepdeps.OfLast(parse(t, fmt.Sprintf(steps, c.faults, c.expectation)))
		if got := original.KeptIn(smaller); got != c.want {
			t.Errorf("%+v: got %t", c, got)
		}
	}
}
