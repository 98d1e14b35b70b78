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
	"towtank/internal/real/prereq"
	"towtank/internal/real/sysfs"
	"towtank/scenarios"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/kubelet"
)

// cniTimeout is how long the runtime waits for an answer.
const cniTimeout = 2 * time.Minute

// cniVersion is that of the configuration: the first with GC and STATUS.
const cniVersion = "1.1.0"

// pluginVersion is that of configurations that name reference plugins: distributions have some that know no later one.
const pluginVersion = "1.0.0"

// call makes a CNI call for a sandbox; ips are addresses that an ADD asks for.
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
		path = "" // the runtime knows that it is gone
	}
	if verb == boundary.CNIAdd && len(ips) == 0 {
		m.adding.RLock()
		defer m.adding.RUnlock()
	}
	if len(ips) > 0 {
		m.adding.Lock() // nobody else is given the address that was asked for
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

// networkConfig is the network configuration of an interface, as a scenario writes it.
func (m *machine) networkConfig(text string) (map[string]any, error) {
	conf := map[string]any{"cniVersion": cniVersion}
	if text == "" {
		return conf, nil
	}
	conf["cniVersion"] = pluginVersion
	if err := json.Unmarshal([]byte(text), &conf); err != nil {
		return nil, fmt.Errorf("network configuration: %w", err)
	}
	// The nodes share the disk of this machine.
	if ipam, ok := conf["ipam"].(map[string]any); ok && ipam["type"] == "host-local" && len(ipam) > 1 {
		ipam["dataDir"] = filepath.Join(m.addressDir(), "plugin")
	}
	return conf, nil
}

// writeSysfs writes what the plugin is to find below /sys on a node with virtual functions. Pairs of links stand in for them.
func (m *machine) writeSysfs() (dir string, err error) {
	card := sysfs.Card{Address: "0000:03:00", Device: "card", Switch: "1"}
	for i := range m.c.opts.Functions {
		_, device, representor := sim.Function(i)
		f := sysfs.Function{Representor: representor}
		if out, err := m.netns().Run("ip", "-brief", "link", "show", "dev", device); err == nil { // else a container has it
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

// agentPlugin is the type of the agent's plugin.
const agentPlugin = "towtank-cni"

// emptyResult is what a runtime would have to have for a container that it never added.
func emptyResult(path, ifname string) map[string]any {
	return map[string]any{"cniVersion": cniVersion,
		"interfaces": []any{map[string]any{"name": ifname, "sandbox": path}}}
}

// runPlugin runs a CNI plugin on a node: the agent's, if the configuration names no other.
func (k *containers) runPlugin(m *machine, conf map[string]any, env ...string) ([]byte, error) {
	program, run := k.c.programs.cni, func(f func() error) error { return f() }
	if name, _ := conf["type"].(string); name != "" && name != agentPlugin {
		found, err := invoke.FindInPath(name, filepath.SplitList(prereq.CNIPath))
		if err != nil {
			return nil, err
		}
		program, run = found, m.netns().Do
		defer m.forgetForeign()
		if name == "portmap" {
			m.swapManualChange(true) // its masquerading comes before the agent's, until an audit
		}
	} else {
		conf["type"], conf["socket"] = agentPlugin, m.socket()
		if conf["prevResult"] != nil && env[0] == "CNI_COMMAND="+string(boundary.CNIAdd) {
			run = m.netns().Do // it looks for the device that the plugin before it made
		}
		if env[0] == "CNI_COMMAND="+string(boundary.CNIStatus) {
			run = m.netns().Do // it looks for the links of Pods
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
		cmd = exec.CommandContext(ctx, "unshare", "--mount", "sh", "-c", `mount --bind "$0" /sys && exec "$1"`, dir, program)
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
	var e *boundary.CNIError
	if errors.As(err, &e) {
		return boundary.CNIReply{Err: e}
	}
	return tryAgainReply(err)
}

func tryAgainReply(err error) boundary.CNIReply {
	return boundary.CNIReply{Err: &boundary.CNIError{Code: boundary.CNITryAgainLater, Msg: err.Error()}}
}

// parseAddResult reads what an ADD printed.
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

// reserveAddresses makes the node's host-local allocate certain addresses next, by changing its record of the last allocation.
// undo restores that record: as in the simulator, a fixed address does not change which addresses other Pods get.
func (m *machine) reserveAddresses(ips []netip.Addr) (undo func(), err error) {
	dir := filepath.Join(m.addressDir(), "towtank")
	before := map[string][]byte{}
	undo = func() {
		for path, text := range before {
			m.c.recordProblem(os.WriteFile(path, text, 0o644))
		}
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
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

// pollEvery is how often a condition is looked at that nobody tells of.
const pollEvery = 5 * time.Millisecond

// cni makes a bare CNI call, and waits for the answer if somebody wants to see it.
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
			err = k.Call(m.name, scenarios.BareOf(t), done)
		}
	})
	if err != nil || t.Expect == nil {
		return err
	}
	if r := <-answer; r.Err != nil {
		return r.Err
	}
	return nil
}

// attachments are the interfaces that stay, as the CNI specification writes them for GC.
func attachments(list []boundary.Attachment) []map[string]string {
	out := []map[string]string{}
	for _, a := range list {
		out = append(out, map[string]string{"containerID": a.ContainerID, "ifname": a.Ifname})
	}
	return out
}

// callWithoutContainer makes a call that is about no container.
func (k *containers) callWithoutContainer(m *machine, conf map[string]any, verb boundary.CNIVerb, done func(boundary.CNIReply)) {
	k.async(func() {
		_, err := k.runPlugin(m, conf, "CNI_COMMAND="+string(verb))
		done(replyFromError(err))
	})
}
