// Package vswitchd runs a private instance of Open vSwitch for tests. ovsdb-server and ovs-vswitchd use their own
// directory, so they do not disturb other instances. Start reading at Start and StartReal.
//
// The dummy datapath needs no root, and its clock becomes virtual after the command time/stop.
package vswitchd

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"towtank/datapath"
	"towtank/datapath/jsonrpc"
	"towtank/datapath/ovsdb"
	"towtank/datapath/ovsdb/database"
	"towtank/datapath/unixctl"
	"towtank/e2e/machine/pressure"
	"towtank/lib/cleanup"
	"towtank/lib/cleanup/marker"
	"towtank/scenarios/lang"
)

// maxSocketPath is the longest path of a unix socket (unix(7)).
const maxSocketPath = 107

// startTimeout is how long to wait for a process to listen on its socket.
const startTimeout = 20 * time.Second

// schemas are the paths at which distributions install the database schema.
var schemas = []string{"/usr/share/openvswitch/vswitch.ovsschema", "/usr/local/share/openvswitch/vswitch.ovsschema"}

// Server is an instance of Open vSwitch, which consists of ovsdb-server and ovs-vswitchd.
type Server struct {
	dir           string
	db, switchd   *exec.Cmd
	ctl           *unixctl.Client
	bridges       []string
	realDevices   bool
	cancelCleanup func() // unregisters the cleanup that runs on a signal
}

// Available returns an error if a program or the database schema of Open vSwitch is not installed.
func Available() error {
	for _, p := range []string{"ovsdb-tool", "ovsdb-server", "ovs-vswitchd"} {
		if _, err := findProgram(p); err != nil {
			return err
		}
	}
	_, err := findSchema()
	return err
}

// Version returns the version of the installed ovs-vswitchd.
func Version() (unixctl.Version, error) {
	p, err := findProgram("ovs-vswitchd")
	if err != nil {
		return unixctl.Version{}, err
	}
	text, err := exec.Command(p, "--version").Output()
	if err != nil {
		return unixctl.Version{}, fmt.Errorf("%s --version: %w", p, err)
	}
	return unixctl.ParseVersion(string(text))
}

// TooOld returns a reason to skip a scenario if the scenario's option openvswitch=VERSION requires a newer Open vSwitch
// than the installed one. Otherwise it returns "".
func TooOld(o lang.Options) (string, error) {
	if o.OpenVSwitch == "" {
		return "", nil
	}
	have, err := Version()
	if err != nil {
		return "", err
	}
	var need unixctl.Version
	if _, err := fmt.Sscanf(o.OpenVSwitch, "%d.%d", &need.Major, &need.Minor); err != nil {
		return "", fmt.Errorf("version %q: %w", o.OpenVSwitch, err)
	}
	if have.Before(need.Major, need.Minor) {
		return fmt.Sprintf("for Open vSwitch %s and later, here is %d.%d", o.OpenVSwitch, have.Major, have.Minor), nil
	}
	return "", nil
}

// findProgram returns the path of a program. It also searches directories such as /usr/sbin, which are not in every
// user's PATH.
func findProgram(name string) (string, error) {
	if p, err := exec.LookPath(name); err == nil {
		return p, nil
	}
	for _, d := range []string{"/usr/sbin", "/usr/bin", "/usr/local/sbin", "/usr/local/bin",
		"/usr/lib/openvswitch-switch"} {
		if p := filepath.Join(d, name); syscall.Access(p, 1) == nil {
			return p, nil
		}
	}
	return "", fmt.Errorf("%s is not installed (Debian: openvswitch-switch)", name)
}

func findSchema() (string, error) {
	for _, p := range schemas {
		if _, err := os.Stat(p); err == nil {
			return p, nil
		}
	}
	return "", fmt.Errorf("%s is not there (Debian: openvswitch-common)", schemas[0])
}

// Start starts Open vSwitch with the dummy datapath, in a new temporary directory that Close removes.
func Start() (*Server, error) { return start(false) }

// StartReal starts Open vSwitch for real network devices, in the network namespace of the calling thread. It needs
// root. The processes are killed when that thread exits.
func StartReal() (*Server, error) { return start(true) }

func start(real bool) (*Server, error) {
	if err := cleanup.Ending(); err != nil {
		return nil, err
	}
	dir, err := marker.MkdirTemp(cleanup.Prefix(os.Getpid())) // the prefix identifies this process
	if err != nil {
		return nil, err
	}
	s := &Server{dir: dir, realDevices: real}
	s.cancelCleanup, err = cleanup.OnSignal(func() {
		s.kill()
		os.RemoveAll(s.dir)
	})
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(dir))
	}
	if n := len(s.path("ovs-vswitchd.ctl")) + 20; n > maxSocketPath {
		s.Close()
		return nil, fmt.Errorf("%s: the sockets' paths would have about %d bytes, at most %d are allowed: "+
			"set TMPDIR to a shorter one", dir, n, maxSocketPath)
	}
	if err := s.start(); err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

func (s *Server) path(name string) string { return filepath.Join(s.dir, name) }

// Database returns the path of the database's socket.
func (s *Server) Database() string { return s.path("db.sock") }

// OpenFlow returns the path of a bridge's management socket.
func (s *Server) OpenFlow(bridge string) string { return s.path(bridge + ".mgmt") }

// Dir returns the directory that holds the database and the sockets of this Open vSwitch instance.
func (s *Server) Dir() string { return s.dir }

// Control returns the path of ovs-vswitchd's control socket. For a Server from StartReal, the path contains the process
// ID of ovs-vswitchd, and therefore changes with each restart.
func (s *Server) Control() string {
	if s.realDevices {
		return s.path(fmt.Sprintf("ovs-vswitchd.%d.ctl", s.PID()))
	}
	return s.path("ovs-vswitchd.ctl")
}

// Socket returns the path for a socket with the given name in the directory of this Open vSwitch instance.
func (s *Server) Socket(name string) string { return s.path(name) }

// PID returns the process id of ovs-vswitchd.
func (s *Server) PID() int { return s.switchd.Process.Pid }

// DatabasePID returns the process id of ovsdb-server.
func (s *Server) DatabasePID() int { return s.db.Process.Pid }

func (s *Server) start() error {
	sch, err := findSchema()
	if err != nil {
		return err
	}
	tool, err := findProgram("ovsdb-tool")
	if err != nil {
		return err
	}
	create := exec.Command(tool, "create", s.path("conf.db"), sch)
	create.Env = s.env()
	if out, err := create.CombinedOutput(); err != nil {
		return fmt.Errorf("ovsdb-tool create: %w: %s", err, out)
	}
	if err := s.startDatabase(); err != nil {
		return err
	}
	conn, err := s.dial(s.db, s.Database())
	if err != nil {
		return err
	}
	rpc := jsonrpc.New(conn, nil)
	defer rpc.Close()
	if _, err := rpc.Call("transact",
		[]any{database.Name, map[string]any{"op": "insert", "table": "Open_vSwitch",
			"row": map[string]any{}}}); err != nil {
		return fmt.Errorf("ovsdb-server: %w", err)
	}
	return s.startSwitch()
}

func (s *Server) startDatabase() (err error) {
	s.db, err = s.run("ovsdb-server", s.path("conf.db"), "--remote=punix:"+s.Database(),
		"--unixctl="+s.path("ovsdb-server.ctl"))
	return err
}

func (s *Server) startSwitch() (err error) {
	args := []string{"unix:" + s.Database(), "--pidfile=" + s.path("ovs-vswitchd.pid")}
	if !s.realDevices {
		args = append(args, "--enable-dummy", "--disable-system", "--unixctl="+s.Control())
	}
	if s.switchd, err = s.run("ovs-vswitchd", args...); err != nil {
		return err
	}
	conn, err := s.dial(s.switchd, s.Control())
	if err != nil {
		return err
	}
	conn.Close()
	s.ctl, err = unixctl.Dial(s.Control())
	return err
}

func (s *Server) env() []string {
	return append(os.Environ(), "OVS_RUNDIR="+s.dir, "OVS_DBDIR="+s.dir, "OVS_LOGDIR="+s.dir, "OVS_SYSCONFDIR="+s.dir)
}

// run starts a program of Open vSwitch. The kernel kills it when the calling thread exits, however this process ends.
func (s *Server) run(name string, args ...string) (*exec.Cmd, error) {
	p, err := findProgram(name)
	if err != nil {
		return nil, err
	}
	c := exec.Command(p, append(args, "-vconsole:emer", "-vsyslog:off", "-vfile:warn", "--log-file="+
		s.path(name+".log"),
		"--no-chdir")...)
	c.Env = s.env()
	// In its own process group, the program does not receive the terminal's Ctrl-C.
	c.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
	start := c.Start
	if s.realDevices {
		start = func() error { return pressure.WithHighPriority(c.Start) }
	}
	if err := start(); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return c, nil
}

// dial connects to the Unix socket at the given path, and retries until process c listens there. It fails if the
// process exits or startTimeout passes.
func (s *Server) dial(c *exec.Cmd, path string) (net.Conn, error) {
	for end := time.Now().Add(startTimeout); ; time.Sleep(2 * time.Millisecond) {
		conn, err := net.Dial("unix", path)
		if err == nil {
			return conn, nil
		}
		if exited(c) || time.Now().After(end) {
			log, _ := os.ReadFile(s.path(filepath.Base(c.Path) + ".log"))
			return nil, fmt.Errorf("%s does not listen on %s: %w\n%s", filepath.Base(c.Path), path, err, log)
		}
	}
}

// exited reports whether the process has ended, without waiting for it.
func exited(c *exec.Cmd) bool {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", c.Process.Pid))
	if err != nil {
		return errors.Is(err, os.ErrNotExist)
	}
	_, after, _ := strings.Cut(string(stat), ") ")
	return strings.HasPrefix(after, "Z")
}

// Call runs a command of ovs-vswitchd's control socket.
func (s *Server) Call(command string, args ...string) (string, error) {
	return s.ctl.Call(command, args...)
}

// Round blocks until ovs-vswitchd's main loop has begun a new iteration. To detect that, it opens a new control
// connection and waits for the reply to a command.
//
// The connection must be new because one iteration can answer several commands on an existing connection. An iteration
// accepts connections before it runs commands, so a new connection is served in a later iteration than any earlier
// reply.
func (s *Server) Round() error {
	c, err := unixctl.Dial(s.Control())
	if err != nil {
		return err
	}
	defer c.Close()
	_, err = c.Call("version")
	return err
}

// AddBridge creates a bridge on the dummy datapath with fail mode secure, so it forwards nothing without flows.
func (s *Server) AddBridge(name string) error { return s.addBridge(name, "secure", nil) }

// KnowBridge registers a bridge that was not created through this Server, so that StartAgain waits for that bridge too.
// KnowBridge returns when the management sockets of all registered bridges accept connections.
func (s *Server) KnowBridge(name string) error {
	s.bridges = append(s.bridges, name)
	return s.waitBridges()
}

// AddPlainBridge creates a bridge on the dummy datapath that acts as a learning switch. The given map becomes the
// bridge's other_config column.
func (s *Server) AddPlainBridge(name string, otherConfig map[string]string) error {
	return s.addBridge(name, "standalone", otherConfig)
}

func (s *Server) addBridge(name, failMode string, other map[string]string) error {
	conn, err := net.Dial("unix", s.Database())
	if err != nil {
		return err
	}
	rpc := jsonrpc.New(conn, nil)
	defer rpc.Close()
	pairs := [][2]string{}
	for k, v := range other {
		pairs = append(pairs, [2]string{k, v})
	}
	raw, err := rpc.Call("transact", []any{
		database.Name,
		map[string]any{"op": "insert", "table": "Interface", "row": map[string]any{"name": name, "type": "internal"},
			"uuid-name": "i"},
		map[string]any{"op": "insert", "table": "Port",
			"row": map[string]any{"name": name, "interfaces": []any{"named-uuid", "i"}}, "uuid-name": "p"},
		map[string]any{"op": "insert", "table": "Bridge", "uuid-name": "b", "row": map[string]any{
			"name": name, "datapath_type": "dummy", "fail_mode": failMode, "ports": []any{"named-uuid", "p"},
			"protocols": []any{"set", []any{"OpenFlow15"}}, "other_config": []any{"map", pairs},
		}},
		map[string]any{"op": "mutate", "table": "Open_vSwitch", "where": []any{},
			"mutations": []any{[]any{"bridges", "insert", []any{"set", []any{[]any{"named-uuid", "b"}}}}}},
	})
	if err != nil {
		return fmt.Errorf("add bridge %s: %w", name, err)
	}
	if strings.Contains(string(raw), `"error"`) {
		return fmt.Errorf("add bridge %s: %s", name, raw)
	}
	s.bridges = append(s.bridges, name)
	return s.waitBridges()
}

// waitBridges blocks until the management sockets of all registered bridges accept connections.
func (s *Server) waitBridges() error {
	for _, b := range s.bridges {
		mgmt, err := s.dial(s.switchd, s.OpenFlow(b))
		if err != nil {
			return err
		}
		mgmt.Close()
	}
	return nil
}

// AddPort adds a port to a bridge, and waits until ovs-vswitchd has applied the change. The argument kind is the OVS
// interface type, such as "dummy".
func (s *Server) AddPort(bridge, name, kind string, options map[string]string) error {
	c, err := database.Dial("unix", s.Database(), bridge, nil)
	if err != nil {
		return err
	}
	defer c.Close()
	p, err := ovsdb.NewPort(ovsdb.PortSpec{Name: name, Type: kind, Options: options})
	if err != nil {
		return err
	}
	result := make(chan error, 1)
	c.Apply([]datapath.Op{{New: p}}, func(r []datapath.OpResult) { result <- r[0].Err })
	if err := <-result; err != nil {
		return err
	}
	c.Sync(func(err error) { result <- err })
	return <-result
}

// Kill kills ovs-vswitchd with SIGKILL, and waits until it has exited. ovsdb-server keeps running. StartAgain restarts
// ovs-vswitchd.
func (s *Server) Kill() error {
	s.ctl.Close()
	err := s.switchd.Process.Kill()
	_ = s.switchd.Wait()
	return err
}

// PowerOff kills ovs-vswitchd, if it is running, and ovsdb-server. The database file is kept.
func (s *Server) PowerOff() error {
	var err error
	if s.Running() {
		err = s.Kill()
	}
	err = errors.Join(err, s.db.Process.Kill())
	_ = s.db.Wait()
	return err
}

// PowerOn starts ovsdb-server and ovs-vswitchd again after PowerOff.
func (s *Server) PowerOn() error {
	os.Remove(s.Database())
	os.Remove(s.path("ovsdb-server.ctl"))
	if err := s.startDatabase(); err != nil {
		return err
	}
	conn, err := s.dial(s.db, s.Database())
	if err != nil {
		return err
	}
	conn.Close()
	return s.StartAgain()
}

// Running reports whether ovs-vswitchd has been started, and not been killed through this Server since. It does not
// detect a crash.
func (s *Server) Running() bool { return s.switchd != nil && s.switchd.ProcessState == nil }

// StartAgain starts ovs-vswitchd after Kill.
func (s *Server) StartAgain() error {
	os.Remove(s.Control())
	for _, b := range s.bridges {
		os.Remove(s.OpenFlow(b))
	}
	if err := s.startSwitch(); err != nil {
		return err
	}
	return s.waitBridges()
}

// Close kills ovs-vswitchd and ovsdb-server, and removes their directory.
func (s *Server) Close() {
	if s.ctl != nil {
		s.ctl.Close()
	}
	s.kill()
	for _, c := range []*exec.Cmd{s.switchd, s.db} {
		if c != nil {
			_ = c.Wait()
		}
	}
	os.RemoveAll(s.dir)
	s.cancelCleanup()
}

// kill sends SIGKILL to ovs-vswitchd and ovsdb-server, without waiting for them.
func (s *Server) kill() {
	for _, c := range []*exec.Cmd{s.switchd, s.db} {
		if c != nil && c.Process != nil {
			_ = c.Process.Kill()
		}
	}
}
