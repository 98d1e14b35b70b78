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
	"towtank/e2e/space"
	agentsettings "towtank/internal/agent/settings"
	"towtank/scenarios"
	"towtank/scenarios/lang"
	"towtank/sim"
)

// settings converts scenario options to the contents of the agent's settings file.
func settings(o lang.Options) ([]byte, error) {
	file := agentsettings.Of(&o)
	file.ClusterCIDRs = sim.ClusterCIDRsWith(o.Encryption, o.ClusterCIDRs)
	return json.Marshal(agentsettings.WithoutDefaults(file)) // YAML reads JSON
}

// startTimeout is how long to wait for a new agent to accept CNI calls.
const startTimeout = time.Minute

// startAgent starts the node's agent, unless the agent is already running or the node is off. It then waits until the
// agent accepts CNI calls, because a simulated agent accepts them at once. It does not wait if the switch is down or
// the API server is unreachable.
func (m *machine) startAgent() error {
	started, err := m.launchAgent()
	if err != nil || !started || !m.ovs.Running() || !m.c.api.Reachable(m.name) {
		return err
	}
	for end := time.Now().Add(startTimeout); time.Now().Before(end) && m.agentRuns(); time.Sleep(pollEvery) {
		conn, err := net.Dial("unix", m.socket())
		if err == nil {
			return conn.Close()
		}
	}
	return fmt.Errorf("%w: the agent of %s takes no calls after %s:\n%s", scenarios.ErrTank, m.name, startTimeout,
		m.agent.Log)
}

func (m *machine) launchAgent() (started bool, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.up || (m.agent != nil && m.agent.Running()) {
		return false, nil
	}
	kubeconfig := filepath.Join(m.dir, "kubeconfig")
	conf := filepath.Join(m.dir, "settings.yaml")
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
		// In the remaining case, settle sets the requirement once the agent is ready.
		m.c.wire.setRequirement(m.name, encryptionRequirement{tunnels: required})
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
	m.agent = p
	m.paused = false
	m.writeLog.lastNumber = 0
	m.writeLog.refused = 0
	return true, nil
}

// stopAgent sends SIGTERM to the agent, and waits until it has exited. Unlike SIGKILL, this signal gives the agent a
// chance to tell the other agents that it is leaving.
func (m *machine) stopAgent() {
	m.endAgent(syscall.SIGTERM)
}

// killAgent kills the agent with SIGKILL.
func (m *machine) killAgent() { m.endAgent(syscall.SIGKILL) }

func (m *machine) endAgent(sig syscall.Signal) {
	if m.agentRuns() {
		m.c.recordProblem(m.collectWrites())
	}
	m.mu.Lock()
	p := m.agent
	paused := m.paused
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

// pauseAgent suspends the agent with SIGSTOP, or resumes it if paused is false.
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

// controller manages the towtank-controller process of a test cluster.
type controller struct {
	c      *cluster
	dir    string
	api    net.Listener
	proc   *space.Process
	space  *space.Space
	paused bool
}

// start creates the controller's directory, network namespace and kubeconfig, and starts its process.
func (o *controller) start(c *cluster) (err error) {
	o.c, o.dir = c, filepath.Join(c.dir, "c")
	if err := c.mkdirAll(o.dir); err != nil {
		return err
	}
	if o.space, err = space.New(c.prefix + sim.ControllerName); err != nil {
		return err
	}
	if o.api, err = c.serveAPI(o.space); err != nil {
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
	args := []string{o.c.programs.controller, "--kubeconfig", o.kubeconfig(), "--status-socket", o.statusSocket(),
		"--leader-elect=false", "--membership", o.c.opts.Membership}
	if o.c.opts.ReleaseOutOfService { // Older controllers do not know the flag.
		file := filepath.Join(o.dir, "settings.yaml")
		text, err := settings(o.c.opts)
		if err != nil {
			return err
		}
		if err := os.WriteFile(file, text, 0o644); err != nil {
			return err
		}
		args = append(args, "--settings", file)
	}
	o.proc, err = o.space.Start(nil, nil, nil, args...)
	return err
}

func (o *controller) signal(sig syscall.Signal) {
	if o.proc != nil {
		o.proc.Signal(sig)
	}
}

// signalAndWait resumes the process in case it is paused, sends sig, and waits until it has exited.
func (o *controller) signalAndWait(sig syscall.Signal) {
	if o.proc == nil {
		return
	}
	o.signal(syscall.SIGCONT)
	o.proc.Signal(sig)
	<-o.proc.Ended
}

func (o *controller) kill() { o.signalAndWait(syscall.SIGKILL) }

// close kills the process and deletes its namespace.
func (o *controller) close() {
	o.kill()
	if o.space != nil {
		o.space.Close()
	}
}
