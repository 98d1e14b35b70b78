//go:build linux

package netns

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"towtank/agent/inspect/snapshot"
	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/sim"
	"towtank/sim/kubelet"
)

// simulateAntrea kills the agent, and rewrites the node and its Pods to the state that Antrea's agent would have left.
// It also removes Towtank's state and IPAM directories.
func (m *machine) simulateAntrea() error {
	objs, err := m.wantedObjects()
	if err != nil {
		return err
	}
	commands, err := sim.Antrea(objs)
	if err != nil {
		return fmt.Errorf("node %s: %w", m.name, err)
	}
	m.mu.Lock()
	for _, o := range objs {
		if l, ok := o.(host.Link); ok && l.Type == host.LinkVeth {
			m.antreaLinks = append(m.antreaLinks, "link "+l.Name)
		}
	}
	m.mu.Unlock()
	m.killAgent()
	m.swapManualChange(true)
	defer m.forgetForeign()
	script := filepath.Join(m.dir, "antrea.sh")
	if err := os.WriteFile(script, []byte(strings.Join(batchFlowCommands(commands), "\n")), 0o644); err != nil {
		return err
	}
	if _, err := m.exec("sh -e " + script); err != nil {
		return err
	}
	if err := errors.Join(os.RemoveAll(m.stateDir()), os.RemoveAll(m.addressDir())); err != nil {
		return err
	}
	var pods []*sandbox
	m.c.containers.do(func(k *kubelet.Kubelet[*podNetns]) {
		for _, s := range k.Sandboxes() {
			if s.Node == m.name && s.Runs() && s.Net.spaceIfReady() != nil {
				pods = append(pods, s)
			}
		}
	})
	for _, s := range pods {
		if _, err := s.Net.spaceIfReady().Run("sh", "-c", sim.AntreaInPod); err != nil {
			return err
		}
	}
	return nil
}

// batchFlowCommands merges each run of consecutive "ovs-ofctl add-flow" commands into one "add-flows" command. Adding
// the flows one by one takes so long that the other agents would declare the node dead. The caller must not end the
// list with an add-flow command, because batchFlowCommands drops a trailing run.
func batchFlowCommands(commands []string) []string {
	const one = "ovs-ofctl -O OpenFlow15 add-flow " + bridge + " "
	var out []string
	flows := ""
	for _, c := range commands {
		if flow, ok := strings.CutPrefix(c, one); ok {
			flows += strings.Trim(flow, "'") + "\n"
			continue
		}
		if flows != "" {
			out = append(out, "ovs-ofctl -O OpenFlow15 add-flows "+bridge+" - <<END\n"+flows+"END")
			flows = ""
		}
		out = append(out, c)
	}
	return out
}

// wantedObjects returns the datapath objects, such as flows, ports and routes, that the node's agent wants to have
// installed. The list is sorted and has no duplicates. It omits one-time actions (effects), such as conntrack flushes.
func (m *machine) wantedObjects() ([]datapath.Object, error) {
	units, err := m.store()
	if err != nil {
		return nil, err
	}
	var out []datapath.Object
	seen := map[datapath.Key]bool{}
	for _, u := range units {
		for _, o := range u.Objects {
			if datapath.IsEffect(o.Kind) {
				continue
			}
			obj, err := snapshot.Object{Kind: o.Kind, Text: o.Text}.Parse()
			if err != nil {
				return nil, fmt.Errorf("node %s: %w", m.name, err)
			}
			if !seen[obj.Key()] {
				seen[obj.Key()] = true
				out = append(out, obj)
			}
		}
	}
	datapath.SortObjects(out)
	return out, nil
}
