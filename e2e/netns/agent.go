//go:build linux

package netns

import (
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"towtank/agent/config"
	agentsettings "towtank/agent/config/settings"
	"towtank/e2e/machine/space"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
)

// settings converts scenario options to the contents of the agent's settings file.
func (c *cluster) settings(o lang.Options) ([]byte, error) {
	file := &o.Settings
	file.ClusterCIDRs = sim.ClusterCIDRsWith(o.Encryption, o.ClusterCIDRs)
	values := agentsettings.Changes(file)
	maps.Copy(values, c.programs.settings)
	return json.Marshal(values) // YAML reads JSON
}

// gossipKeyFile returns the path of the key with which the agents gossip, unless a test gives them others.
func (c *cluster) gossipKeyFile() string { return filepath.Join(c.dir, "gossip-key") }

// startTimeout is how long to wait for a new agent to accept CNI calls.
const startTimeout = time.Minute

// startAgent starts the node's agent, unless the agent is already running or the node is off. It then waits until the
// agent accepts CNI calls, because a simulated agent accepts them at once, or until a fault has killed it. It does not
// wait if the switch is down or the API server is unreachable.
func (m *machine) startAgent() error {
	if !m.isUp() || isLive(m.agentProcess()) {
		return nil
	}
	m.killAgent() // waits for a process that a fault is killing
	m.c.api.ForgetDroppedEffects(m.name)
	p, err := m.launchAgent()
	if err != nil {
		return err
	}
	m.c.supervise(m.processName("agent"), p)
	if !m.ovs.Running() || !m.c.api.Reachable(m.name) {
		return nil
	}
	for end := time.Now().Add(startTimeout); time.Now().Before(end) && p.Running(); time.Sleep(pollEvery) {
		conn, err := net.Dial("unix", m.socket())
		if err == nil {
			return conn.Close()
		}
	}
	if p.Terminated() {
		return nil
	}
	return fmt.Errorf("%w: the agent of %s takes no calls after %s:\n%s", runner.ErrTank, m.name, startTimeout, p.Log)
}

func (m *machine) launchAgent() (*space.Process, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	kubeconfig := filepath.Join(m.dir, "kubeconfig")
	conf := filepath.Join(m.dir, "settings.yaml")
	booted := m.api == nil
	if booted {
		l, err := m.c.serveAPI(m.space)
		if err != nil {
			return nil, err
		}
		m.api = l
		if err := m.c.api.WriteKubeconfig(kubeconfig, m.name, "https://"+l.Addr().String()); err != nil {
			return nil, fmt.Errorf("agent of %s: %w", m.name, err)
		}
	}
	opts := m.options()
	text, err := m.c.settings(opts)
	if err == nil {
		err = os.WriteFile(conf, text, 0o644)
	}
	if err != nil {
		return nil, fmt.Errorf("agent of %s: %w", m.name, err)
	}
	if required := opts.Encryption == config.EncryptionRequired; booted || !required {
		// In the remaining case, settle sets the requirement once the agent is ready.
		m.c.wire.setRequirement(m.name, encryptionRequirement{tunnels: required})
	}
	thresholds, err := json.Marshal(opts.Thresholds)
	if err != nil {
		return nil, fmt.Errorf("agent of %s: %w", m.name, err)
	}
	env := []string{agentsettings.ThresholdsVariable + "=" + string(thresholds)}
	args := []string{m.c.programs.agent, "--node", m.name,
		"--settings", conf, "--kubeconfig", kubeconfig, "--ovs-run-dir", m.ovs.Dir(), "--bridge", bridge,
		"--cni-socket", m.socket(), "--status-socket", m.statusSocket(), "--state-dir", m.stateDir(),
		"--address-dir", m.addressDir()}
	if !slices.Contains(m.c.programs.agentFlags, "--gossip-keys") {
		args = append(args, "--gossip-key", m.c.gossipKeyFile())
	}
	p, err := m.space.Start(env, nil, &m.flowLog, slices.Concat(args, m.c.programs.agentFlags, m.c.logs.flags())...)
	if err != nil {
		return nil, err
	}
	m.agent = p
	m.hasLeft.Store(false)
	m.paused = false
	return p, nil
}

// agentProcess returns the latest process of the node's agent, which may have ended. It returns nil while the node is
// off.
func (m *machine) agentProcess() *space.Process {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.agent
}

// stopAgent sends SIGTERM to the agent, and waits until it has exited. Unlike SIGKILL, this signal gives the agent a
// chance to tell the other agents that it is leaving.
func (m *machine) stopAgent() {
	leaves := m.isQuiet() && m.c.opts.LeaveOnStop
	m.endAgent(syscall.SIGTERM)
	m.hasLeft.Store(leaves)
}

// killAgent kills the agent with SIGKILL.
func (m *machine) killAgent() { m.endAgent(syscall.SIGKILL) }

func (m *machine) endAgent(sig syscall.Signal) {
	p := m.agentProcess() // a step may start the next process while this one's writes are collected
	m.saveWrites()
	m.c.end(m.processName("agent"), p, sig)
}

// pauseAgent suspends the agent with SIGSTOP, or resumes it if paused is false.
func (m *machine) pauseAgent(paused bool) {
	m.writeLog.mu.Lock() // a paused agent would not answer the requests of collectWrites
	defer m.writeLog.mu.Unlock()
	m.mu.Lock()
	p := m.agent
	m.paused = paused
	m.mu.Unlock()
	m.c.setPaused(m.processName("agent"), p, paused)
}

// agentRuns reports whether the agent runs and is not paused.
func (m *machine) agentRuns() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.up && !m.paused && isLive(m.agent)
}
