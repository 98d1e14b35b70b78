package scenarios_test

import (
	"cmp"
	"flag"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/datapath/openflow"
	"towtank/datapath/ovsdb"
	"towtank/scenarios/runner"
	"towtank/sim"
)

var updateCorpus = flag.Bool("update-corpus", false, "write the corpus of canonical objects anew")

const corpusFile = "testdata/corpus.txt"

// corpus holds one example of each shape of datapath object that agents rendered during the test. Objects have the same
// shape if they differ only in numbers, addresses and names.
type corpus struct {
	sync.Mutex
	shapes map[string]string
	seen   map[string]bool // objects, as text
}

// collector is an Observer that adds the nodes' desired objects to a corpus after each settle.
type collector struct {
	runner.Observer
	corpus *corpus
	world  *sim.World
}

var (
	varying = regexp.MustCompile(
		`0x[0-9a-f]+|[0-9a-f]{2}(:[0-9a-f]{2}){5}|[0-9a-f]*:[0-9a-f:]*:[0-9a-f:]*|\d+(\.\d+){3}|\d+`)
	keys  = regexp.MustCompile(`peer \S{43}=`)
	lists = regexp.MustCompile(`(,bucket=[^,]*(,[^,]*)*)+$`)
	// A flow has a conjunction for each rule that shares it. Their number does not affect the shape.
	conjunctions = regexp.MustCompile(`(,conjunction\([^)]*\))+`)
)

func shapeOf(o datapath.Object) string {
	text := lists.ReplaceAllString(strings.ReplaceAll(o.String(), "antrea-", ""), ",buckets")
	text = strings.ReplaceAll(text, "mgmt0", sim.Uplink) // both cards get the same kinds of rules and routes
	text = keys.ReplaceAllString(text, "peer KEY")
	text = conjunctions.ReplaceAllString(text, ",conjunctions")
	if o.Kind() == datapath.KindPort || o.Kind() == datapath.KindLink {
		text = regexp.MustCompile(`(dev |external_ids:towtank-[a-z-]+=|^|alias )\S+`).ReplaceAllString(text, "$1_")
	}
	return string(o.Kind()) + " " + varying.ReplaceAllString(text, "N")
}

func (c *collector) Step(s runner.Step) {
	c.Observer.Step(s)
	if !strings.HasPrefix(s.Text, "settle") {
		return
	}
	c.corpus.Lock()
	defer c.corpus.Unlock()
	for _, n := range c.world.Nodes() {
		for _, o := range n.Desired() {
			if datapath.IsEffect(o.Kind()) {
				continue // effects never appear in a dump
			}
			text := o.String()
			if c.corpus.seen[text] {
				continue
			}
			c.corpus.seen[text] = true
			shape := shapeOf(o)
			if _, known := c.corpus.shapes[shape]; !known {
				c.corpus.shapes[shape] = string(o.Kind()) + "\t" + o.String()
			}
		}
	}
}

// load reads the corpus file, checks that each line parses back to the same text, and returns the lines by shape.
func (c *corpus) load(t *testing.T) map[string]string {
	t.Helper()
	data, err := os.ReadFile(corpusFile)
	if err != nil {
		t.Fatal(err)
	}
	have := map[string]string{}
	for line := range strings.Lines(string(data)) {
		kind, text, _ := strings.Cut(strings.TrimSuffix(line, "\n"), "\t")
		o, err := parseObject(datapath.Kind(kind), text)
		if err != nil {
			t.Errorf("%s: %v", line, err)
			continue
		}
		if o.Kind() != datapath.Kind(kind) || o.Key().Kind != o.Kind() {
			t.Errorf("%s: kind %s, of its key %s", line, o.Kind(), o.Key().Kind)
		}
		if o.String() != text {
			t.Errorf("%s: parses back to %s", line, o)
		}
		have[shapeOf(o)] = kind + "\t" + text
	}
	return have
}

// write rewrites the corpus file. Shapes that are already in have keep their lines, because the file's routes and
// addresses must match its links, and because the first object of a shape varies between runs.
// Shapes that no file has used are removed only if all files have passed, with -all-options.
func (c *corpus) write(t *testing.T, have map[string]string, allFilesPassed bool) map[string]string {
	t.Helper()
	all := map[string]string{}
	if !allFilesPassed {
		all = maps.Clone(have)
	}
	for shape, line := range c.shapes {
		all[shape] = cmp.Or(have[shape], line)
	}
	lines := slices.Sorted(maps.Values(all))
	if err := os.WriteFile(corpusFile, []byte(strings.Join(lines, "\n")+"\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	return all
}

// check fails if a collected shape is missing from the corpus file; -update-corpus adds it. The tests of each backend
// use that file to check that every object is dumped as it was written.
func (c *corpus) check(t *testing.T, allFilesPassed bool) {
	t.Helper()
	have := c.load(t)
	if *updateCorpus {
		have = c.write(t, have, allFilesPassed)
	}
	for _, shape := range slices.Sorted(maps.Keys(c.shapes)) {
		if have[shape] == "" {
			t.Errorf("not in %s: %s", corpusFile, c.shapes[shape])
		}
		// icmp_code is the only prerequisite that OVS, and therefore the codec, lets a flow omit. Its value is zero.
		if strings.Contains(shape, ",nd_") && !strings.Contains(c.shapes[shape], "icmp_code=0") {
			t.Errorf("a match of neighbour discovery lacks icmp_code=0: %s", c.shapes[shape])
		}
	}
}

func parseObject(kind datapath.Kind, text string) (datapath.Object, error) {
	switch kind {
	case datapath.KindFlow:
		return openflow.ParseFlow(text)
	case datapath.KindGroup:
		return openflow.ParseGroup(text)
	case datapath.KindMeter:
		return openflow.ParseMeter(text)
	case datapath.KindPort:
		return ovsdb.ParsePort(text)
	}
	return host.Parse(kind, text)
}
