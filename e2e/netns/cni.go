//go:build linux

package netns

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/containernetworking/cni/pkg/invoke"
	current "github.com/containernetworking/cni/pkg/types/100"

	"towtank/agent/boundary"
	"towtank/agent/netconf"
	"towtank/e2e/machine/prereq"
	"towtank/e2e/machine/sysfs"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/kubelet"
)

// cniTimeout is how long a CNI plugin may run before it is killed.
const cniTimeout = 2 * time.Minute

// cniVersion is the CNI version of the default network configuration. Version 1.1.0 is the first with the GC and STATUS
// commands.
const cniVersion = "1.1.0"

// pluginVersion is the default CNI version for network configurations that a scenario provides. Such configurations may
// use the CNI reference plugins, and some distributions ship plugins that support no later version.
const pluginVersion = "1.0.0"

// call runs a CNI command for sandbox s on node m through the sandbox's chain of plugins, as a container runtime does.
// For an ADD, the slice ips lists the fixed addresses that the Pod requests, if any.
func (k *containers) call(m *machine, verb boundary.CNIVerb, s *sandbox, ips []netip.Addr) boundary.CNIReply {
	plugins, err := netconf.Plugins(s.Conf)
	if err != nil {
		return tryAgainReply(err)
	}
	path := "/run/netns/" + k.c.prefix + s.ID
	var prev any
	switch {
	case verb == boundary.CNIAdd:
	case s.Result != nil && !s.Lost():
		raw, _ := s.Net.rawResults.Load(s.Ifname)
		prev = json.RawMessage(raw.([]byte))
	case verb == boundary.CNICheck:
		prev = emptyResult(path, s.Ifname)
	}
	if verb == boundary.CNIDel {
		slices.Reverse(plugins)
	}
	if s.Lost() && verb == boundary.CNIDel {
		path = "" // the runtime knows that the namespace is gone
	}
	if verb == boundary.CNIAdd && len(ips) == 0 {
		m.adding.RLock()
		defer m.adding.RUnlock()
	}
	if len(ips) > 0 {
		m.adding.Lock() // keeps other ADDs from taking the requested addresses
		defer m.adding.Unlock()
		undo, err := m.reserveAddresses(ips)
		defer undo()
		if err != nil {
			return boundary.CNIReply{Err: &boundary.CNIError{Code: boundary.CNIIPAMFailure, Msg: err.Error()}}
		}
	}
	if verb == boundary.CNIAdd || verb == boundary.CNIDel {
		defer k.c.changingPorts()()
	}
	ns, name, _ := strings.Cut(s.Pod, "/")
	var out []byte
	for _, pluginConf := range plugins {
		conf, err := m.networkConfig(pluginConf)
		if err != nil {
			return tryAgainReply(err)
		}
		if prev != nil {
			conf["prevResult"] = prev
		}
		out, err = k.runPlugin(m, conf,
			"CNI_COMMAND="+string(verb), "CNI_CONTAINERID="+s.ID, "CNI_NETNS="+path, "CNI_IFNAME="+s.Ifname,
			"CNI_ARGS=IgnoreUnknown=1;K8S_POD_NAMESPACE="+ns+";K8S_POD_NAME="+name+";K8S_POD_UID="+string(s.UID))
		if err != nil {
			return replyFromError(err)
		}
		if verb == boundary.CNIAdd {
			prev = json.RawMessage(out)
		}
	}
	if verb != boundary.CNIAdd {
		return boundary.CNIReply{}
	}
	result, err := parseAddResult(out, s.Ifname)
	if err != nil {
		return tryAgainReply(err)
	}
	s.Net.rawResults.Store(s.Ifname, out)
	return boundary.CNIReply{Result: result}
}

// networkConfig parses the JSON text of a CNI network configuration from a scenario, and adds a default CNI version. If
// the text has settings for host-local IPAM, the result gives host-local a data directory that belongs to this node.
// For an empty text, the result contains only the CNI version.
func (m *machine) networkConfig(text string) (map[string]any, error) {
	conf := map[string]any{"cniVersion": cniVersion}
	if text == "" {
		return conf, nil
	}
	conf["cniVersion"] = pluginVersion
	if err := json.Unmarshal([]byte(text), &conf); err != nil {
		return nil, fmt.Errorf("network configuration: %w", err)
	}
	// All nodes share one file system, so each needs its own IPAM directory.
	if ipam, ok := conf["ipam"].(map[string]any); ok && ipam["type"] == "host-local" && len(ipam) > 1 {
		ipam["dataDir"] = filepath.Join(m.addressDir(), "plugin")
	}
	return conf, nil
}

// writeSysfs writes a fake /sys tree with an SR-IOV card into a new temporary directory, and returns that directory.
// Veth pairs stand in for the card's virtual functions.
func (m *machine) writeSysfs() (dir string, err error) {
	s := m.netns()
	if s == nil {
		return "", fmt.Errorf("node %s is off", m.name)
	}
	card := sysfs.Card{Address: "0000:03:00", Device: "card", Switch: "1"}
	for i := range m.c.opts.Functions {
		_, device, representor := sim.Function(i)
		f := sysfs.Function{Representor: representor}
		// The device is missing from the node while a Pod has it.
		if out, err := s.Run("ip", "-brief", "link", "show", "dev", device); err == nil {
			if w := strings.Fields(out); len(w) > 2 {
				f.Device = device
				f.MAC = w[2]
			}
		}
		card.Functions = append(card.Functions, f)
	}
	if dir, err = os.MkdirTemp("", "towtank-sysfs-"); err != nil {
		return "", err
	}
	return dir, sysfs.Write(dir, card)
}

// agentPlugin is the "type" of Towtank's own plugin in a network configuration.
const agentPlugin = "towtank-cni"

// emptyResult returns a minimal prevResult, which a CHECK needs for a sandbox that has no ADD result.
func emptyResult(path, ifname string) map[string]any {
	return map[string]any{"cniVersion": cniVersion,
		"interfaces": []any{map[string]any{"name": ifname, "sandbox": path}}}
}

// runPlugin executes the CNI plugin that conf names, or towtank-cni by default, for node m. It returns the plugin's
// standard output. The first entry of env must set CNI_COMMAND.
func (k *containers) runPlugin(m *machine, conf map[string]any, env ...string) ([]byte, error) {
	program, run := k.c.programs.cni, func(f func() error) error { return f() }
	if name, _ := conf["type"].(string); name != "" && name != agentPlugin {
		found, err := invoke.FindInPath(name, filepath.SplitList(prereq.CNIPath))
		if err != nil {
			return nil, err
		}
		program, run = found, m.inNetns
		defer m.forgetForeign()
		if name == "portmap" {
			m.swapManualChange(true) // portmap's masquerade rule precedes the agent's rules until the next audit
		}
	} else {
		conf["type"], conf["socket"] = agentPlugin, m.socket()
		if conf["prevResult"] != nil && env[0] == "CNI_COMMAND="+string(boundary.CNIAdd) {
			run = m.inNetns // the plugin looks for the device that the previous plugin created
		}
		if env[0] == "CNI_COMMAND="+string(boundary.CNIStatus) {
			run = m.inNetns // the plugin looks for the links of Pods
		}
	}
	if conf["name"] == nil {
		conf["name"] = "towtank"
	}
	if conf["cniVersion"] == nil {
		conf["cniVersion"] = cniVersion
	}
	in, err := json.Marshal(conf)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), cniTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, program)
	if conf["deviceID"] != nil {
		dir, err := m.writeSysfs()
		if err != nil {
			return nil, err
		}
		defer os.RemoveAll(dir) //nolint:errcheck // a few files below the directory for temporary ones
		const withFakeSysfs = `mount --bind "$0" /sys && exec "$1"`
		cmd = exec.CommandContext(ctx, "unshare", "--mount", "sh", "-c", withFakeSysfs, dir, program)
	}
	cmd.Env = append(append(os.Environ(), "CNI_PATH="+prereq.CNIPath), env...)
	cmd.Stdin = bytes.NewReader(in)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	var out, stderr bytes.Buffer
	cmd.Stdout = &out
	cmd.Stderr = &stderr
	err = run(cmd.Run)
	if err == nil {
		return out.Bytes(), nil
	}
	var e boundary.CNIError
	if json.Unmarshal(out.Bytes(), &e) == nil && e.Code != 0 {
		return nil, &e
	}
	return nil, fmt.Errorf("CNI plugin: %w: %s%s", err, out.String(), stderr.String())
}

func replyFromError(err error) boundary.CNIReply {
	if err == nil {
		return boundary.CNIReply{}
	}
	if e, ok := errors.AsType[*boundary.CNIError](err); ok {
		return boundary.CNIReply{Err: e}
	}
	return tryAgainReply(err)
}

func tryAgainReply(err error) boundary.CNIReply {
	return boundary.CNIReply{Err: &boundary.CNIError{Code: boundary.CNITryAgainLater, Msg: err.Error()}}
}

// parseAddResult extracts the IP addresses from the output of a CNI ADD.
func parseAddResult(out []byte, ifname string) (*boundary.CNIResult, error) {
	r, err := current.NewResult(out)
	if err != nil {
		return nil, fmt.Errorf("the result of ADD: %w", err)
	}
	c, err := current.GetResult(r)
	if err != nil {
		return nil, fmt.Errorf("the result of ADD: %w", err)
	}
	got := &boundary.CNIResult{Ifname: ifname}
	for _, ip := range c.IPs {
		a, _ := netip.AddrFromSlice(ip.Address.IP)
		ones, _ := ip.Address.Mask.Size()
		got.IPs = append(got.IPs, netip.PrefixFrom(a.Unmap(), ones))
	}
	return got, nil
}

// reserveAddresses makes the node's host-local IPAM allocate the given addresses next, by changing its record of the
// last allocation. It fails if an address is in use, is the gateway's, or is outside the node's Pod CIDRs.
//
// The caller must call the returned function, even after an error. That function restores the record, so that a Pod
// with a fixed address does not change which addresses other Pods get.
func (m *machine) reserveAddresses(ips []netip.Addr) (undo func(), err error) {
	dir := filepath.Join(m.addressDir(), "towtank")
	before := map[string][]byte{}
	undo = func() {
		for path, text := range before {
			m.c.recordProblem(os.WriteFile(path, text, 0o644))
		}
	}
	if err := m.c.mkdirAll(dir); err != nil {
		return undo, err
	}
	for _, ip := range ips {
		at := slices.IndexFunc(m.podCIDRs, func(p netip.Prefix) bool { return p.Contains(ip) })
		if at < 0 {
			return undo, fmt.Errorf("address %s is in none of the Pod networks of %s", ip, m.name)
		}
		if ip == m.podCIDRs[at].Masked().Addr().Next() {
			return undo, fmt.Errorf("address %s is the gateway of %s", ip, m.name)
		}
		if _, err := os.Stat(filepath.Join(dir, strings.ReplaceAll(ip.String(), ":", "_"))); err == nil {
			return undo, fmt.Errorf("address %s is given out", ip)
		}
		path := filepath.Join(dir, fmt.Sprintf("last_reserved_ip.%d", at))
		before[path], _ = os.ReadFile(path) // to host-local, an empty file is the same as none
		if err := os.WriteFile(path, []byte(ip.Prev().String()), 0o644); err != nil {
			return undo, err
		}
	}
	return undo, nil
}

// pollEvery is the interval for polling conditions that have no notification.
const pollEvery = 5 * time.Millisecond

// cni executes the scenario step "cni", which makes a CNI call outside the normal Pod lifecycle. It waits for the reply
// only if the step states an expected result.
func (c *cluster) cni(t lang.CNI) error {
	m := c.machine(t.Node.Name)
	if m == nil {
		return fmt.Errorf("cni: %s is no node", t.Node.Name)
	}
	answer := make(chan boundary.CNIReply, 1)
	done := func(r boundary.CNIReply) { answer <- r }
	var err error
	c.containers.do(func(k *kubelet.Kubelet[*podNetns]) {
		switch t.Op {
		case "gc":
			valid := attachments(k.Collect(m.name, t.Settings, t.Keep))
			var conf map[string]any
			if conf, err = m.networkConfig(t.Settings); err == nil {
				conf["cniVersion"] = cniVersion
				conf["cni.dev/valid-attachments"] = valid
				c.containers.callWithoutContainer(m, conf, boundary.CNIGC, done)
			}
		case "status":
			c.containers.callWithoutContainer(m, map[string]any{}, boundary.CNIStatus, done)
		default:
			err = k.Call(m.name, runner.BareOf(t), done)
		}
	})
	if err != nil || t.Expect == nil {
		return err
	}
	r := <-answer
	c.noteFlowChange()
	if r.Err != nil {
		return r.Err
	}
	return nil
}

// attachments converts the given attachments to the format of the CNI field cni.dev/valid-attachments. That field names
// the interfaces that a CNI GC must keep.
func attachments(list []boundary.Attachment) []map[string]string {
	out := []map[string]string{}
	for _, a := range list {
		out = append(out, map[string]string{"containerID": a.ContainerID, "ifname": a.Ifname})
	}
	return out
}

// callWithoutContainer makes a CNI call that refers to no container (GC or STATUS) in the background, and passes the
// reply to done.
func (k *containers) callWithoutContainer(
	m *machine, conf map[string]any, verb boundary.CNIVerb, done func(boundary.CNIReply),
) {
	k.async(func() {
		_, err := k.runPlugin(m, conf, "CNI_COMMAND="+string(verb))
		done(replyFromError(err))
	})
}
