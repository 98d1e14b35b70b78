package sim

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"towtank/agent/pipeline"
	"towtank/datapath/openflow"
)

// Fingerprint returns Towtank's objects on the node as sorted lines of text. Values that depend on history, such as
// container IDs, port numbers, cookies, group IDs, marks and ages, are removed or replaced with stable names. Two nodes
// that reached the same state in different ways therefore have the same fingerprint.
func (n *Node) Fingerprint() []string {
	r := n.canonicalNames()
	var out []string
	for _, o := range n.Dump() {
		text := o.String()
		if _, ok := o.(*openflow.Flow); ok {
			_, rest, _ := strings.Cut(text, ", ")
			text = rest
		}
		out = append(out, string(o.Kind())+" "+strings.TrimSuffix(r.Replace(text+" "), " "))
	}
	slices.Sort(out)
	return out
}

// canonicalNames returns a Replacer that replaces the node's history-dependent values with stable names, such as
// "PORT(default/a)" for a port number.
func (n *Node) canonicalNames() *strings.Replacer {
	pairs := map[string]string{}
	if n.agent == nil || n.agent.loop == nil {
		return strings.NewReplacer()
	}
	env := loopOf(n.agent).Env()
	for _, unit := range slices.Sorted(maps.Keys(env.Sandboxes.All())) {
		s := env.Sandboxes.Peek(unit)
		pod := s.PodKey()
		pairs[s.HostIf] = "IF(" + pod + ")"
		pairs[s.MAC] = "MAC(" + pod + ")"
		pairs["towtank:"+s.ContainerID+"/"] = "towtank:CID/"
		pairs["towtank-container-id="+s.ContainerID] = "towtank-container-id=CID"
		pairs["towtank-netns="+s.ContainerID] = "towtank-netns=CID"
		pairs[fmt.Sprintf("towtank-age=%d", s.Age)] = "towtank-age=AGE"
		if of := env.Ports.Peek(s.HostIf).OFPort; of != 0 {
			for _, end := range []string{",", " "} {
				for _, before := range []string{"in_port=", "output:"} {
					pairs[fmt.Sprint(before, of, end)] = before + "PORT(" + pod + ")" + end
				}
			}
			pairs[fmt.Sprintf("set_field:%#x->reg1", of)] = "set_field:PORT(" + pod + ")->reg1"
		}
	}
	for _, ip := range env.Marks.All() {
		m := env.Marks.Lookup(ip)
		pairs[pipeline.MarkMAC(m).String()] = "MARKMAC(" + ip.String() + ")"
		pairs[fmt.Sprintf("set_field:%#x->reg5", m)] = "set_field:MARK(" + ip.String() + ")->reg5"
		pairs[fmt.Sprintf("--mark %#x/", m)] = "--mark MARK(" + ip.String() + ")/"
		pairs[fmt.Sprintf("--set-xmark %#x/", m)] = "--set-xmark MARK(" + ip.String() + ")/"
	}
	owners := env.Groups.Owners()
	for _, owner := range slices.Sorted(maps.Keys(owners)) {
		id := owners[owner]
		pairs[fmt.Sprintf("group:%d", id)] = "group:" + owner
		pairs[fmt.Sprintf("group_id=%d,", id)] = "group_id=" + owner + ","
		pairs[fmt.Sprintf("%#x->reg7", id)] = owner + "->reg7"
		pairs[fmt.Sprintf("reg7=%#x", id)] = "reg7=" + owner
	}
	var list []string
	// Replace the longest strings first, so that a shorter one cannot match a part of them.
	for _, k := range slices.SortedFunc(maps.Keys(pairs), func(a, b string) int {
		if len(a) != len(b) {
			return len(b) - len(a)
		}
		return strings.Compare(a, b)
	}) {
		list = append(list, k, pairs[k])
	}
	return strings.NewReplacer(list...)
}
