//go:build linux

package netns

import (
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"towtank/agent/config"
	"towtank/agent/shell/daemon"
	"towtank/e2e/space"
	agentsettings "towtank/internal/plugin/settings"
	"towtank/scenarios"
	"towtank/scenarios/lang"
	"towtank/sim"
)

// settings is what the option lines of a scenario say, as the agents' settings file.
func settings(o lang.Options) ([]byte, error) {
	most := o.MaxEgressIPsPerNode
	proxy := o.ProxyLoadBalancerIPs
	return json.Marshal(daemon.Settings{ // YAML reads JSON
		ServiceCIDRs: o.ServiceCIDRs, TrafficMode: o.Traffic, TunnelType: o.Tunnel, ProxyAll: o.ProxyAll,
		ProxyLoadBalancerIPs: &proxy,
		SkipServices:         o.SkipServices, NodePortAddresses: o.NodePortAddresses, ExceptCIDRs: o.ExceptCIDRs,
		LoadBalancerMode:    o.LoadBalancerMode,
		MaxEgressIPsPerNode: &most, AuditEvery: o.AuditEvery.String(), Membership: o.Membership,
		MemberTimeout: o.MemberTimeout.String(), MemberRejoin: o.MemberRejoin.String(),
		NetworkPolicy: policyMode(o.NetworkPolicy),
		FlowLog:       policyMode(o.FlowLog),
		Encryption:    policyMode(o.Encryption),
		ClusterCIDRs:  sim.ClusterCIDRsWith(o.Encryption, o.ClusterCIDRs),
		Resolvers:     o.Resolvers, MinDomainTTL: unlessZero(o.MinDomainTTL),
		Failback: falseIf(o.NoFailback), TuneConntrack: falseIf(o.NoTuneConntrack),
		StrictEgress: o.StrictEgress, ResolveNames: o.ResolveNames, HostRulesFirst: o.HostRulesFirst,
		FastPath: o.FastPath, UntrackedGossip: o.UntrackedGossip,
		LeaveOnStop: !o.NoLeaveOnStop, // for agent N stop; agent N restart kills
	})
}

// falseIf turns off a setting that is on by default. Otherwise it leaves it out, as released agents do not know it.
func falseIf(off bool) *bool {
	if off {
		return new(bool)
	}
	return nil
}

// unlessZero leaves out a setting that released agents do not know.
func unlessZero(d time.Duration) string {
	if d == 0 {
		return ""
	}
	return d.String()
}

// policyMode leaves the setting out if policies are off: that is the default, and agents of version 0.1 refuse the key.
func policyMode(mode string) daemon.Mode {
	if mode == config.PolicyOff {
		return ""
	}
	return daemon.Mode(mode)
}

// startLimit is how long an agent may take until it takes calls. One that cannot (without its switch, or the API)
// is not waited for.
const startLimit = time.Minute

// startAgent starts the node's agent, if it does not run, and returns when it takes calls: what the simulator's
// does at once.
func (m *machine) startAgent() error {
	started, err := m.launchAgent()
	if err != nil || !started || !m.ovs.Running() || !m.c.api.Reachable(m.name) {
		return err
	}
	for end := time.Now().Add(startLimit); time.Now().Before(end) && m.agentRuns(); time.Sleep(pollEvery) {
		conn, err := net.Dial("unix", m.socket())
		if err == nil {
			return conn.Close()
		}
	}
	return fmt.Errorf("%w: the agent of %s takes no calls after %s:\n%s", scenarios.ErrTank, m.name, startLimit,
		m.agent.Log)
}

func (m *machine) launchAgent() (started bool, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.up || m.agent != nil && m.agent.Running() {
		return false, nil
	}
	kubeconfig, conf := filepath.Join(m.dir, "kubeconfig"), filepath.Join(m.dir, "settings.yaml")
	booted := m.api == nil
	if booted {
		l, err := m.c.serveAPI(m.space)
		if err != nil {
			return false, err
		}
		m.api = l
		if err := m.c.api.WriteKubeconfig(kubeconfig, m.name, "https://"+l.Addr().String()); err != nil {
			return false, fmt.Errorf("agent of %s: %w", m.name, err)
		}
	}
	opts := m.options()
	text, err := settings(opts)
	if err == nil {
		err = os.WriteFile(conf, text, 0o644)
	}
	if err != nil {
		return false, fmt.Errorf("agent of %s: %w", m.name, err)
	}
	if required := opts.Encryption == config.EncryptionRequired; booted || !required {
		m.c.wire.requires(m.name, demand{tunnels: required}) // otherwise settle says so, once the agent is ready
	}
	thresholds, err := json.Marshal(opts.Thresholds)
	if err != nil {
		return false, fmt.Errorf("agent of %s: %w", m.name, err)
	}
	env := []string{agentsettings.ThresholdsVariable + "=" + string(thresholds)}
	p, err := m.space.Start(env, nil, &m.flowLog, append([]string{m.c.programs.agent, "--node", m.name,
		"--settings", conf, "--kubeconfig", kubeconfig, "--ovs-run-dir", m.ovs.Dir(), "--bridge", bridge,
		"--cni-socket", m.socket(), "--status-socket", m.statusSocket(), "--state-dir", m.stateDir(),
		"--address-dir", m.addressDir()}, m.c.programs.agentFlags...)...)
	if err != nil {
		return false, err
	}
	m.agent, m.paused = p, false
	m.ledger.since, m.ledger.refused = 0, 0
	return true, nil
}

// stopAgent ends the agent on purpose: it may say that it goes.
func (m *machine) stopAgent() {
	m.endAgent(syscall.SIGTERM)
}

// killAgent ends the agent at once.
func (m *machine) killAgent() { m.endAgent(syscall.SIGKILL) }

func (m *machine) endAgent(sig syscall.Signal) {
	if m.agentRuns() {
		m.c.problem(m.harvest())
	}
	m.mu.Lock()
	p, paused := m.agent, m.paused
	m.paused = false
	m.mu.Unlock()
	if p == nil {
		return
	}
	if paused && sig != syscall.SIGKILL {
		p.Signal(syscall.SIGCONT)
	}
	p.Signal(sig)
	<-p.Ended
}

// pauseAgent stops the agent where it is, or lets it go on.
func (m *machine) pauseAgent(paused bool) {
	m.mu.Lock()
	p := m.agent
	m.paused = paused && p != nil
	m.mu.Unlock()
	if p == nil {
		return
	}
	if paused {
		p.Signal(syscall.SIGSTOP)
	} else {
		p.Signal(syscall.SIGCONT)
	}
}

// agentRuns reports whether the agent runs and is not paused.
func (m *machine) agentRuns() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.up && !m.paused && m.agent != nil && m.agent.Running()
}

// controller is the process of the pool allocation.
type controller struct {
	c      *cluster
	dir    string
	api    net.Listener
	proc   *space.Process
	home   *space.Space
	paused bool
}

// start makes the controller's home and starts it.
func (o *controller) start(c *cluster) (err error) {
	o.c, o.dir = c, filepath.Join(c.dir, "c")
	if err := os.MkdirAll(o.dir, 0o755); err != nil {
		return err
	}
	if o.home, err = space.New(c.prefix + sim.ControllerName); err != nil {
		return err
	}
	if o.api, err = c.serveAPI(o.home); err != nil {
		return err
	}
	if err := c.api.WriteKubeconfig(o.kubeconfig(), sim.ControllerName, "https://"+o.api.Addr().String()); err != nil {
		return err
	}
	return o.run()
}

func (o *controller) kubeconfig() string { return filepath.Join(o.dir, "kubeconfig") }

func (o *controller) statusSocket() string { return filepath.Join(o.dir, "status.sock") }

func (o *controller) run() (err error) {
	if o.proc != nil && o.proc.Running() {
		return nil
	}
	o.paused = false
	o.proc, err = o.home.Start(nil, nil, nil, o.c.programs.controller, "--kubeconfig", o.kubeconfig(),
		"--status-socket",
		o.statusSocket(),
		"--leader-elect=false", "--membership", o.c.opts.Membership)
	return err
}

func (o *controller) signal(sig syscall.Signal) {
	if o.proc != nil {
		o.proc.Signal(sig)
	}
}

// end ends the process, so or so.
func (o *controller) end(sig syscall.Signal) {
	if o.proc == nil {
		return
	}
	o.signal(syscall.SIGCONT)
	o.proc.Signal(sig)
	<-o.proc.Ended
}

func (o *controller) kill() { o.end(syscall.SIGKILL) }

// close ends the process for good.
func (o *controller) close() {
	o.kill()
	if o.home != nil {
		o.home.Close()
	}
}
