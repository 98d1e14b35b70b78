//go:build linux

package netns

import (
	"fmt"
	"time"

	"towtank/agent/config"
	"towtank/agent/observe/flowrecord"
	"towtank/datapath"
	"towtank/datapath/unixctl"
)

// reportQuietPeriod is how long an agent's log of connections must stay unchanged before Connections treats the log as
// complete. The agent builds the log from packet-ins. The kernel and ovs-vswitchd queue these packets, and there is no
// way to flush the queues.
const reportQuietPeriod = 100 * time.Millisecond

func (c *cluster) Connections(node string, q flowrecord.Query) (p flowrecord.Page, err error) {
	err = c.onMachine(node, "records", func(m *machine) error {
		// No request waits for queued reports, so this polls until the records stop growing.
		for before := ^uint64(0); ; time.Sleep(reportQuietPeriod) {
			p = flowrecord.Page{}
			if err := m.getJSON("/connections?"+q.Encode(), &p); err != nil || q.Watch || p.Next == before {
				return err
			}
			before = p.Next
		}
	})
	return p, err
}

// isWatched reports whether the agent is logging allowed connections only because an "observe" step of the scenario has
// asked it to. It is false if the option flowLog makes the agent log all connections anyway.
func (m *machine) isWatched() bool {
	var p flowrecord.Page
	return m.c.opts.FlowLog != config.FlowLogAll && m.getJSON("/connections?last=-1", &p) == nil && p.Recording
}

func (c *cluster) Conntrack(node string, zones []uint16) (all []datapath.ConntrackEntry, err error) {
	err = c.onMachine(node, "conntrack", func(m *machine) error {
		for _, zone := range zones {
			text, err := m.exec(fmt.Sprintf("ovs-appctl dpctl/dump-conntrack zone=%d", zone))
			if err != nil {
				return err
			}
			entries, parseErr := unixctl.ParseConntrack(text)
			all = append(all, entries...)
			if parseErr != nil {
				return parseErr
			}
		}
		return nil
	})
	return all, err
}
