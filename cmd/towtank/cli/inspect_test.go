package cli_test

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
)

func TestTraceOfADelivery(t *testing.T) {
	for _, args := range [][]string{
		{"default/client", "svc/default/web:80/tcp"}, {"default/client", "->", "svc/default/web"},
		{"default/client -> svc/default/web"},
	} {
		code, out, errs := call(t, "", append([]string{"trace", file(t, good)}, args...)...)
		if code != 0 || errs != "" {
			t.Errorf("%q: status %d, stderr %q", args, code, errs)
		}
		contains(t, "stdout", out, "trace default/client -> svc/default/web", "← Service default/web", "table 20",
			"\nverdict: ok ", "backends=default/web:8080")
		if strings.Contains(out, "✗") || strings.Contains(out, "src 172.18.0.11 src 172.18.0.11") {
			t.Errorf("%q: found a drop, or an address twice, on the way of a packet that arrived:\n%s", args, out)
		}
	}
}

func TestTraceOfADropSaysWhere(t *testing.T) {
	code, out, _ := call(t, "", "trace", file(t, good), "default/client", "10.96.0.99:80")
	if code != 0 {
		t.Errorf("status %d", code)
	}
	last := out[strings.LastIndex(strings.TrimSpace(out), "\n")+1:]
	if !regexp.MustCompile(
		`^verdict: drop.*, on n1, table 33 ServiceLB: .*nw_dst=10.96.0.0/16 actions=drop$`).MatchString(
		strings.TrimSpace(last)) || !strings.Contains(out, "✗") {
		t.Errorf("the drop is not shown:\n%s", out)
	}
	contains(t, "stdout", out, "\n  No Service has the address 10.96.0.99.\n")
}

func TestTraceBeforeALine(t *testing.T) {
	path := file(t, good)
	_, before, _ := call(t, "", "trace", "--line", "5", path, "default/client", "10.96.0.2:80")
	_, after, _ := call(t, "", "trace", "--line", "7", path, "default/client", "10.96.0.2:80")
	if strings.Contains(before, "verdict: ok") || !strings.Contains(after, "verdict: ok") {
		t.Errorf("before the Service:\n%safter it:\n%s", before, after)
	}
}

func TestTraceTellsWhatFailedBefore(t *testing.T) {
	path := file(t, unmet)
	want := path +
		":8 FAIL probe default/client -> svc/default/web expect ok backend=default/client\ntowtank run --seed 3 " +
		path + " says why\n"
	code, out, errs := call(t, "", "trace", "--seed", "3", path, "default/client", "svc/default/web")
	if code != 0 || errs != want || !strings.Contains(out, "verdict: ok") {
		t.Errorf("status %d, stderr %q, stdout:\n%s", code, errs, out)
	}
}

// The scenario continues after the API has rejected a change, so the cluster can still be inspected. The exit status is
// the same as for towtank run.
func TestLookAfterARefusedChange(t *testing.T) {
	path := file(t,
		strings.Replace(unmet, "settle\n",
			"delete egress nosuch\nsettle\nfor X in a,b {\n  probe default/client -> default/web expect drop\n}\n", 1))
	told := path + ":7 FAIL delete egress nosuch\n" + path +
		":10 FAIL probe default/client -> default/web expect drop\n" +
		path + ":12 FAIL probe default/client -> svc/default/web expect ok backend=default/client\ntowtank run " +
		path + " says why\n"
	for _, c := range []struct {
		want string
		args []string
	}{
		{"\nverdict: ok ", []string{"trace", path, "default/client", "svc/default/web"}},
		{"table=33, ", []string{"dump", path, "n1", "switch"}},
		{`"result":"info"`, []string{"trace", "--json", path, "default/client", "svc/default/web"}},
	} {
		code, out, errs := call(t, "", c.args...)
		if code != 2 || errs != told {
			t.Errorf("%v: status %d, stderr %q, want %q", c.args, code, errs, told)
		}
		contains(t, "stdout", out, c.want)
	}
}

// A file that stops at an invalid line can be inspected up to the line before.
func TestLookAtAFileThatEndsEarly(t *testing.T) {
	path := file(t, "nodes n1\npod default/a node=n1\nsettle\nprobe default/b -> default/a\nsettle\n")
	if code, _, errs := call(t, "", "get", path, "pods"); code != 2 || !strings.Contains(errs, path+":4: ") ||
		!strings.Contains(errs, "with --line 3 you see what is there before it") {
		t.Errorf("status %d, stderr %q", code, errs)
	}
	if code, out, _ := call(t, "", "get", "--line", "3", path, "pods"); code != 0 || !strings.Contains(out, "Running") {
		t.Errorf("--line 3: status %d\n%s", code, out)
	}
}

// An error in the command line is not attributed to a line of the file.
func TestLookNamesTheArgument(t *testing.T) {
	path := file(t, good)
	for _, c := range []struct {
		args []string
		want string
	}{
		{[]string{"trace", path, "default/clint", "ext"},
			`trace default/clint -> ext: pod default/clint is not known; did you mean "default/client"?`},
		{[]string{"trace", path, "default/client", "svc/default/wbe"},
			`trace default/client -> svc/default/wbe: services "wbe" not found; did you mean "default/web"?`},
		{[]string{"trace", path, "default/client", "exd"},
			`trace default/client -> exd: unknown external host "exd"; did you mean "ext"? allowed: ext`},
		{[]string{"dump", path, "n7", "host"}, `dump n7 host: unknown node "n7"; did you mean "n1"? allowed: n1, n2`},
		{[]string{"dump", path, "owner/1.2.3.4"},
			`dump owner/1.2.3.4: owner/1.2.3.4: want exactly one node that holds the address, found 0`},
		{[]string{"get", path, "svc", "default/wbe", "--on", "n1"},
			`get service default/wbe on=n1: n1 has no Service default/wbe; did you mean "default/web"?`},
		{[]string{"get", path, "svc", "10.96.0.7:80/tcp", "--on", "n1"},
			"get service 10.96.0.7:80/tcp on=n1: n1 has no Service 10.96.0.7:80/tcp"},
		{[]string{"get", path, "svc", "10.96.0.2:80/tcp"},
			"get: found the address 10.96.0.2:80/tcp: a node knows whose it is, which on=N names"},
		{[]string{"get", path, "pods", "default/web", "--on", "n1"},
			"get: on: found n1, allowed: only with the name of a Service, or an address of it"},
		{[]string{"trace", "--line", "0", path, "default/client", "ext"}, "--line: found 0, allowed: 1 and more"},
		{[]string{"dump", "--line", "-3", path, "n1"}, "--line: found -3, allowed: 1 and more"},
	} {
		if code, out, errs := call(t, "", c.args...); code != 2 || out != "" || errs != c.want+"\n" {
			t.Errorf("%v: status %d, stderr %q, want %q", c.args, code, errs, c.want)
		}
	}
}

func TestDump(t *testing.T) {
	path := file(t, good)
	_, all, _ := call(t, "", "dump", path, "n1")
	_, sw, _ := call(t, "", "dump", path, "n1", "switch")
	contains(t, "dump", all, "# n1: store", "\nService default/web")
	contains(t, "dump switch", sw, "table=33, ", "actions=")
	if strings.Contains(sw, "# n1: host") {
		t.Errorf("the dump of the switch has the host:\n%s", sw)
	}
}

func TestGet(t *testing.T) {
	path := file(t, good)
	for _, c := range []struct {
		args []string
		want []string
	}{
		{[]string{"pods"},
			[]string{"NAMESPACE   NAME     READY   STATUS",
				"default     web      1/1     Running   10.10.2.2   n2     app=web\n"}},
		{[]string{"svc", "web"},
			[]string{"default     web    ClusterIP   10.96.0.2    <none>        80/TCP    app=web\n"}},
		{[]string{"endpointslices"}, []string{"IPv4          8080    10.10.2.2\n"}},
		{[]string{"egress"}, []string{"No resources found\n"}},
		{[]string{"svc", "default/web", "-o", "yaml"},
			[]string{"apiVersion: v1\nkind: Service\n", "clusterIP: 10.96.0.2\n"}},
		{[]string{"svc/10.96.0.2:80/tcp", "--on", "n1"},
			[]string{"Service default/web\n", "✓ TCP 10.10.2.2:8080 on n2\n", "  on node flow "}},
	} {
		code, out, errs := call(t, "", append([]string{"get", path}, c.args...)...)
		if code != 0 || errs != "" {
			t.Errorf("get %v: status %d, stderr %q", c.args, code, errs)
		}
		contains(t, fmt.Sprint("get ", c.args), out, c.want...)
	}
	code, _, errs := call(t, "", "get", path, "svc", "default/wed")
	if code != 2 || !strings.Contains(errs, `did you mean "default/web"?`) {
		t.Errorf("status %d, stderr %q", code, errs)
	}
}

// get accepts its arguments in kubectl's order.
func TestGetAsKubectl(t *testing.T) {
	path := file(t, good)
	_, want, _ := call(t, "", "get", path, "pods", "default/web")
	contains(t, "get", want, "default", "web")
	for _, args := range [][]string{{"pods", "default/web", path}, {"pod/default/web", path}, {path, "po/web"}} {
		if code, out, errs := call(t, "", append([]string{"get"}, args...)...); code != 0 || out != want {
			t.Errorf("get %s: status %d, %s%s, want\n%s", args, code, out, errs, want)
		}
	}
}
