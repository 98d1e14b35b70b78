package fidelity

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"towtank/datapath"
	"towtank/datapath/openflow"
)

// These tests compare our OpenFlow codec with that of Open vSwitch, in both directions, without a switch:
//
//	object ── datapath/openflow ──▶ bytes ── ovs-ofctl ofp-parse ──▶ text     must be the object's canonical text
//	text ── ovs-ofctl add-flows … ──▶ bytes ── datapath/openflow ──▶ object   must be the original object
//
// The input is every flow, group and meter from the scenarios (the corpus), the codec's own tests and random pipelines.

// ofctl returns the path of ovs-ofctl. If it is missing, the test is skipped, or fails with TOWTANK_OVS=1 as in CI.
func ofctl(t *testing.T) string {
	t.Helper()
	p, err := exec.LookPath("ovs-ofctl")
	if err != nil {
		if os.Getenv("TOWTANK_OVS") == "1" {
			t.Fatal(err)
		}
		t.Skip(err) // a developer's machine; CI fails above
	}
	return p
}

// objectSet holds objects by kind, without duplicates.
type objectSet struct {
	objs map[datapath.Kind][]datapath.Object
	seen map[string]bool
}

// openFlowKinds are the kinds that OpenFlow carries.
var openFlowKinds = []datapath.Kind{datapath.KindMeter, datapath.KindGroup, datapath.KindFlow}

func (c *objectSet) add(o datapath.Object) {
	kind := o.Kind()
	if id := string(kind) + " " + o.String(); !c.seen[id] {
		c.seen[id] = true
		c.objs[kind] = append(c.objs[kind], o)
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
	}
	return nil, nil // a host or OVSDB object
}

// addFile adds the OpenFlow objects from the file at path. Each line has the kind, skip fields to ignore, and the
// object's text, with separator between them.
func (c *objectSet) addFile(t *testing.T, path, separator string, skip int) {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(data)) {
		line = strings.TrimSuffix(line, "\n")
		if line == "" || line[0] == '#' {
			continue
		}
		kind, text, _ := strings.Cut(line, separator)
		for range skip {
			_, text, _ = strings.Cut(text, separator)
		}
		o, err := parseObject(datapath.Kind(kind), text)
		if err != nil {
			t.Fatalf("%s: %s: %v", path, line, err)
		}
		if o != nil {
			c.add(o)
		}
	}
}

// objects returns all flows, groups and meters on which the two codecs are compared.
func objects(t *testing.T) *objectSet {
	t.Helper()
	c := &objectSet{objs: map[datapath.Kind][]datapath.Object{}, seen: map[string]bool{}}
	c.addFile(t, "../../scenarios/testdata/corpus.txt", "\t", 0)
	c.addFile(t, "../../datapath/openflow/testdata/wire.txt", " ", 1)
	first := envInt("TOWTANK_SEED", 1)
	count := envInt("TOWTANK_PIPELINES", 15)
	for seed := first; seed < first+count; seed++ {
		for _, o := range (generator{Rand: rand.New(rand.NewPCG(uint64(seed), 1))}).pipeline() {
			// ovs-ofctl rejects flows that might push a third VLAN tag. Our codec does not count tags.
			if strings.Count(o.String(), "push_vlan") < 2 {
				c.add(o)
			}
		}
	}
	for _, kind := range openFlowKinds {
		if len(c.objs[kind]) == 0 {
			t.Errorf("there is no %s", kind)
		}
	}
	t.Logf("%d flows, %d groups, %d meters", len(c.objs[datapath.KindFlow]), len(c.objs[datapath.KindGroup]),
		len(c.objs[datapath.KindMeter]))
	return c
}

// encode returns the OpenFlow message that installs o.
func encode(t *testing.T, o datapath.Object) (b []byte) {
	t.Helper()
	var err error
	switch o := o.(type) {
	case *openflow.Flow:
		b, err = openflow.AppendFlowMod(nil, 0, openflow.Put, o)
	case *openflow.Group:
		b, err = openflow.AppendGroupMod(nil, 0, openflow.Put, o)
	case *openflow.Meter:
		b = openflow.AppendMeterMod(nil, 0, openflow.Put, o)
	}
	if err != nil {
		t.Fatalf("%s: %v", o, err)
	}
	return b
}

// messagePrefix matches the header that ofp-parse prints before an object.
var messagePrefix = regexp.MustCompile(`^OFPT_(FLOW|GROUP|METER)_MOD \(OF1\.5\) \(xid=0x0\):`)

// flowMod matches a flow_mod as ofp-parse prints it, with the fields in a different order than in a flow dump.
var flowMod = regexp.MustCompile(`^ ADD (?:table:(\d+) ?)?(.*?) ?(?:cookie:(0x[0-9a-f]+) )?` +
	`(?:idle:(\d+) )?(?:hard:(\d+) )?actions=(.*)$`)

// canonical converts a message that ofp-parse printed into the object's canonical text.
func canonical(line string) (string, error) {
	text := messagePrefix.ReplaceAllString(line, "")
	switch {
	case strings.HasPrefix(line, "OFPT_FLOW_MOD"):
		m := flowMod.FindStringSubmatch(text)
		if m == nil {
			return "", fmt.Errorf("it is no flow_mod that puts: %s", line)
		}
		or := func(s, otherwise string) string {
			if s == "" {
				return otherwise
			}
			return s
		}
		out := "cookie=" + or(m[3], "0x0") + ", table=" + or(m[1], "0") + ", "
		if m[4] != "" {
			out += "idle_timeout=" + m[4] + ", "
		}
		if m[5] != "" {
			out += "hard_timeout=" + m[5] + ", "
		}
		match := m[2]
		if !strings.HasPrefix(match, "priority=") {
			match = strings.TrimSuffix("priority=32768,"+match, ",") // OpenFlow's default is not printed
		}
		return out + match + " actions=" + m[6], nil
	case strings.HasPrefix(line, "OFPT_GROUP_MOD"):
		return strings.TrimPrefix(strings.TrimSpace(text), "ADD "), nil
	case strings.HasPrefix(line, "OFPT_METER_MOD"):
		return strings.TrimPrefix(strings.TrimSpace(text), "ADD "), nil
	}
	return "", fmt.Errorf("it is no message that puts: %s", line)
}

// ofpParse decodes messages with ovs-ofctl ofp-parse, and returns one line for each message.
func ofpParse(t *testing.T, messages []byte) []string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "messages")
	if err := os.WriteFile(file, messages, 0o644); err != nil {
		t.Fatal(err)
	}
	out, err := exec.Command(ofctl(t), "ofp-parse", file).CombinedOutput()
	if err != nil {
		t.Fatalf("ofp-parse: %v\n%s", err, out)
	}
	var lines []string
	for l := range strings.SplitSeq(strings.TrimSpace(string(out)), "\n") {
		if strings.HasPrefix(l, "OFPT_") {
			lines = append(lines, l)
		} else if n := len(lines); n > 0 {
			lines[n-1] += l // groups and meters go over two lines
		}
	}
	return lines
}

func TestOpenVSwitchReadsWhatWeEncode(t *testing.T) {
	ofctl(t)
	c := objects(t)
	for _, kind := range openFlowKinds {
		var all []byte
		for _, o := range c.objs[kind] {
			all = append(all, encode(t, o)...)
		}
		lines := ofpParse(t, all)
		if len(lines) != len(c.objs[kind]) {
			t.Errorf("%s: %d messages, ofp-parse prints %d lines", kind, len(c.objs[kind]), len(lines))
			for _, l := range lines[:min(len(lines), 5)] {
				t.Log(l)
			}
			continue
		}
		for i, o := range c.objs[kind] {
			got, err := canonical(lines[i])
			if err != nil || got != o.String() {
				t.Errorf("%s\nwe encode:         %s\nOpen vSwitch reads: %s%v", lines[i], o, got, err)
			}
		}
	}
}

// fakeSwitch records the flow, group and meter mods that ovs-ofctl sends to it.
type fakeSwitch struct {
	l    net.Listener
	mods chan [][]byte // receives the mods of each connection when it ends
}

// newFakeSwitch starts a fake OpenFlow 1.5 switch on the Unix socket at path.
func newFakeSwitch(path string) (*fakeSwitch, error) {
	l, err := net.Listen("unix", path)
	if err != nil {
		return nil, err
	}
	s := &fakeSwitch{l: l, mods: make(chan [][]byte, 1)}
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			s.mods <- s.serve(conn)
		}
	}()
	return s, nil
}

// serve sends the hello and the barrier replies that ovs-ofctl needs. It returns the mods received on conn, with their
// transaction IDs set to 0.
func (s *fakeSwitch) serve(conn net.Conn) (mods [][]byte) {
	defer func() { _ = conn.Close() }()
	_ = conn.SetDeadline(time.Now().Add(time.Minute))
	if _, err := conn.Write(openflow.AppendHello(nil, 0)); err != nil {
		return nil
	}
	for {
		b := make([]byte, 8)
		if _, err := io.ReadFull(conn, b); err != nil {
			return mods
		}
		h, err := openflow.DecodeHeader(b)
		if err != nil {
			return mods
		}
		b = append(b, make([]byte, int(h.Length)-len(b))...)
		if _, err := io.ReadFull(conn, b[8:]); err != nil {
			return mods
		}
		switch h.Type {
		case openflow.TypeBarrierRequest:
			b[1] = byte(openflow.TypeBarrierReply)
			_, _ = conn.Write(b)
		case openflow.TypeFlowMod, openflow.TypeGroupMod, openflow.TypeMeterMod:
			binary.BigEndian.PutUint32(b[4:], 0)
			mods = append(mods, b)
		}
	}
}

// encodeWithOfctl returns the messages that ovs-ofctl sends to install objs, which are all of the given kind.
func encodeWithOfctl(t *testing.T, kind datapath.Kind, objs []datapath.Object) [][]byte {
	t.Helper()
	dir := t.TempDir()
	socket := filepath.Join(dir, "s")
	l, err := newFakeSwitch(socket)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.l.Close() }()
	run := func(args ...string) [][]byte {
		args = append([]string{"-O", "OpenFlow15", "--no-names", "--timeout=60"}, args...)
		out, err := exec.Command(ofctl(t), args...).CombinedOutput()
		if err != nil {
			t.Fatalf("ovs-ofctl %s: %v\n%s", strings.Join(args, " "), err, out)
		}
		return <-l.mods
	}
	if kind == datapath.KindMeter { // one at a time
		var all [][]byte
		for _, o := range objs {
			all = append(all, run("add-meter", "unix:"+socket, strings.ReplaceAll(o.String(), " ", ","))...)
		}
		return all
	}
	var text bytes.Buffer
	for _, o := range objs {
		fmt.Fprintln(&text, o)
	}
	file := filepath.Join(dir, "objects")
	if err := os.WriteFile(file, text.Bytes(), 0o644); err != nil {
		t.Fatal(err)
	}
	if kind == datapath.KindGroup {
		return run("add-groups", "unix:"+socket, file)
	}
	return run("add-flows", "unix:"+socket, file)
}

func TestWeReadWhatOpenVSwitchEncodes(t *testing.T) {
	ofctl(t)
	c := objects(t)
	for _, kind := range openFlowKinds {
		objs := slices.DeleteFunc(slices.Clone(c.objs[kind]), rejectedByOfctl)
		mods := encodeWithOfctl(t, kind, objs)
		if len(mods) != len(objs) {
			t.Errorf("%s: %d objects, ovs-ofctl sends %d messages", kind, len(objs), len(mods))
			continue
		}
		t.Logf("%s: %d of %d", kind, len(objs), len(c.objs[kind]))
		for i, o := range objs {
			if err := checkDecodesTo(mods[i], o); err != nil {
				t.Errorf("%s\n%x\n%v", o, mods[i], err)
			} else if ours := encode(t, o); !bytes.Equal(ours, mods[i]) {
				t.Errorf("%s\nwe send:        %x\novs-ofctl sends: %x", o, ours, mods[i])
			}
		}
	}
}

// rejectedByOfctl reports whether o is a group with a bucket in which a meter is not the first action. ovs-ofctl cannot
// parse such a group, although a switch accepts the message. The agent never creates one.
func rejectedByOfctl(o datapath.Object) bool {
	g, ok := o.(*openflow.Group)
	return ok && slices.ContainsFunc(g.Buckets(), func(b openflow.Bucket) bool {
		return slices.ContainsFunc(b.Actions[min(1, len(b.Actions)):], func(a openflow.Action) bool {
			_, is := a.(openflow.MeterAction)
			return is
		})
	})
}

// checkDecodesTo returns an error unless b decodes to a message that installs o.
func checkDecodesTo(b []byte, o datapath.Object) error {
	c, m, err := openflow.DecodeMod(b)
	if err != nil {
		return err
	}
	got, ok := m.(datapath.Object)
	switch {
	case !ok || c != openflow.Put:
		return fmt.Errorf("it is command %d of %T", c, m)
	case got.Key() != o.Key():
		return fmt.Errorf("the key is %v, want %v", got.Key(), o.Key())
	case got.String() != o.String():
		return errors.New("it is read as " + got.String())
	}
	return nil
}
