package cli_test

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"fmt"
	"strings"
	"testing"

	"towtank/lib/slow"
)

// aliases returns YAML map fields whose aliases expand to a kilobyte, doubled the given number of times.
func aliases(doublings int) string {
	text := "a0: &a0 " + strings.Repeat("x", 1000)
	for i := range doublings {
		text += fmt.Sprintf(", a%d: &a%[1]d [*a%d, *a%[2]d]", i+1, i)
	}
	return text
}

// inflatingArchive returns an archive whose header announces a file, followed by the given MiB of zeros.
func inflatingArchive(t *testing.T, file string, announced int64, mebibytes int) string {
	pack := func(write func(*gzip.Writer) error) string {
		var b bytes.Buffer
		w := gzip.NewWriter(&b)
		if err := write(w); err != nil || w.Close() != nil {
			t.Fatal(err)
		}
		return b.String()
	}
	head := pack(func(w *gzip.Writer) error {
		return tar.NewWriter(w).WriteHeader(&tar.Header{Name: "towtank-bundle/" + file, Size: announced})
	})
	zeros := pack(func(w *gzip.Writer) error {
		_, err := w.Write(make([]byte, 1<<20))
		return err
	})
	return head + strings.Repeat(zeros, mebibytes)
}

// Each input is small, but would expand to far more work than any real cluster needs.
func TestLimits(t *testing.T) {
	slow.Test(t)
	list := func(item string, n int) string { return "[" + item + strings.Repeat(","+item, n-1) + "]" }
	policy := func(spec string) string {
		return `{"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "p"},` + "\n" +
			`"spec": ` + spec + "}\n"
	}
	aliased := func(name string, doublings int) string {
		return object("ConfigMap", name, "more: {"+aliases(doublings)+"}")
	}
	loop := func(rounds int, line, file string) string {
		return fmt.Sprintf("nodes n1\nfor K in 1..%d { %s }\n-- a.yaml --\n%s", rounds, line, file)
	}
	long := strings.Repeat("x", 100_000)
	files := map[string]string{
		"rules.json":     policy(`{"ingress": ` + list("{}", 100_000) + "}"),
		"rules.scenario": "nodes n1\napply a.json\n-- a.json --\n" + policy(`{"egress": `+list("{}", 20_001)+"}"),
		"peers.json":     policy(`{"ingress": ` + list(`{"from": `+list("{}", 1000)+"}", 101) + "}"),
		// The non-numeric port shows that the limit is checked before the other validations, which take seconds.
		"ports.json": `{"apiVersion": "v1", "kind": "Service", "metadata": {"name": "s"}, "spec": {"ports": ` +
			list(`{"port":""}`, 20_001) + "}}",

		"apply.scenario":     loop(50_000, "apply a.yaml", "# "+long+"\n"+api),
		"beside.scenario":    loop(50_000, "delete long.yaml", ""),
		"long.yaml":          "# " + long + "\n" + api,
		"aliases.scenario":   loop(1000, "apply a.yaml", aliased("c${K}", 12)),
		"patch.scenario":     loop(50_000, `patch Node n1 {"a": "$K`+long+`"}`, ""),
		"endpoints.scenario": loop(50_000, "endpoints default/s$K 10000", ""),
		"values.scenario": "nodes n1\nfor K in " + long + " { apply a.yaml }\n-- a.yaml --\n" +
			strings.Repeat("$K", 50_000),

		"level0/kustomization.yaml": "resources: [web.yaml]\n", "level0/web.yaml": api,
		"named/kustomization.yaml": "resources: [web.conf]\n", "named/web.conf": aliased("c", 24),
		"patched/kustomization.yaml": "resources: [../level0]\npatches: [{path: p}]\n", "patched/p": aliased("c", 24),
		"inline/kustomization.yaml": fmt.Sprintf("resources: [../level0]\npatches: [{patch: %q}]\n", aliased("c", 30)),
		"copies/kustomization.yaml": "resources: [../level0]\npatches: [{target: {kind: Service}, patch: '[" +
			`{"op": "add", "path": "/a", "value": ["` + long + `"]}` +
			strings.Repeat(`, {"op": "copy", "from": "/a", "path": "/a/-"}`, 24) + "]'}]\n",

		"objects.tar.gz": inflatingArchive(t, "objects.json", 900<<20, 0),
		"log.tar.gz":     inflatingArchive(t, "nodes/n1/agent.log", 50<<30, 0),
		"tail.tar.gz":    inflatingArchive(t, "empty", 0, 200),
	}
	for i := range 24 {
		for _, side := range []string{"a", "b"} {
			files[fmt.Sprintf("level%d/%s/kustomization.yaml", i+1, side)] =
				fmt.Sprintf("resources: [../../level%d]\nnamePrefix: %s\n", i, side)
		}
		files[fmt.Sprintf("level%d/kustomization.yaml", i+1)] = "resources: [a, b]\n"
		files[fmt.Sprintf("many/%02d.yaml", i)] = "apiVersion: v1\nkind: ConfigMap\nmore: {" + aliases(12) + "}\n"
	}
	t.Chdir(dir(t, files))
	const applies, unpacks = "MiB of objects, allowed: 256 MiB",
		"allowed: 64 MiB plus 200 times the size of the archive"
	for input, want := range map[string][]string{
		"rules.json": {"rules.json:2: NetworkPolicy p: spec.ingress: found 100000 rules, allowed: at most 20000"},
		"peers.json": {"peers.json:2: NetworkPolicy p: spec.ingress[99].from: ", "allowed: at most 100000"},
		"ports.json": {"ports.json:1: Service s: spec.ports: found 20001 ports, allowed: at most 20000"},

		"apply.scenario":     {"apply.scenario:2: apply: ", applies},
		"beside.scenario":    {"beside.scenario:2: delete: ", applies},
		"aliases.scenario":   {applies},
		"endpoints.scenario": {applies},
		"values.scenario":    {applies},
		"patch.scenario":     {"patch.scenario:2: ", "allowed: 256 MiB"},

		"level24": {"kustomization.yaml: with b it includes", "allowed: at most 10000"},
		"named":   {"web.conf:2: found aliases", "allowed: 16 MiB"},
		"patched": {"p:2: found aliases", "allowed: 16 MiB"},
		"inline":  {"rendering needs more than 128 MiB of memory"},
		"copies":  {"exceeding the limit 16777216"},
		"many":    {"allowed: 32 MiB in all files"},

		"objects.tar.gz": {"objects.json: it unpacks", unpacks},
		"log.tar.gz":     {"agent.log: it unpacks", unpacks},
		"tail.tar.gz":    {unpacks},
	} {
		t.Run(input, func(t *testing.T) { expectTry(t, input, 2, want...) })
	}
	_, out, errs := call(t, "", "try", "rules.scenario")
	contains(t, "a scenario", out+errs, "spec.egress: found 20001 rules, allowed: at most 20000")
}
