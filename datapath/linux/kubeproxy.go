//go:build linux

package linux

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"towtank/datapath/host"
	"towtank/datapath/kubeproxy"
)

// KubeProxy returns the agent's access to what kube-proxy has left on the node. It works on separate threads, because
// kube-proxy may have left a hundred thousand rules, and the agent's other writes should not wait for them.
func (h *Host) KubeProxy() kubeproxy.Host { return kubeProxyHost{h} }

type kubeProxyHost struct{ host *Host }

// inBackground calls work on a new thread in the node's network namespace, and posts its result to done.
func inBackground[T any](h *Host, work func() (T, error), done func(T, error)) {
	go func() {
		var result T
		err := h.enterNodeNetns()
		if err == nil {
			result, err = work()
		}
		h.cfg.Post(func() { done(result, err) })
	}()
}

func (k kubeProxyHost) Listens(done func(bool, error)) { inBackground(k.host, kubeProxyListens, done) }

func (k kubeProxyHost) Find(done func(*kubeproxy.Leftovers, error)) {
	inBackground(k.host, findKubeProxy, done)
}

func (k kubeProxyHost) Run(step kubeproxy.Step, done func(error)) {
	inBackground(k.host, func() (string, error) {
		if len(step.Command) == 0 {
			return "", deleteVirtualServers(step.VirtualServers)
		}
		return runCommand(step.Input, step.Command[0], step.Command[1:]...)
	}, func(_ string, err error) { done(err) })
}

// kubeProxyListens reports whether another process listens on one of kube-proxy's ports. The agent itself serves the
// health port whenever it is free.
func kubeProxyListens() (bool, error) {
	for _, table := range []string{"tcp", "tcp6"} {
		inodes, err := listenersOn("/proc/thread-self/net/"+table, kubeproxy.MetricsPort, kubeproxy.HealthPort)
		if err != nil && !errors.Is(err, os.ErrNotExist) { // a kernel may lack IPv6
			return false, err
		}
		if slices.ContainsFunc(inodes, func(inode string) bool { return !isOwnSocket(inode) }) {
			return true, nil
		}
	}
	return false, nil
}

// listenersOn returns the inodes of the sockets that listen on the given ports. path names a table such as
// /proc/net/tcp.
func listenersOn(path string, ports ...uint16) (inodes []string, err error) {
	const localColumn, stateColumn, inodeColumn = 1, 3, 9
	const listening = "0A"
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = file.Close() }()
	lines := bufio.NewScanner(file)
	lines.Scan() // the heading
	for lines.Scan() {
		columns := strings.Fields(lines.Text())
		// The kernel lists the listeners first. Reading on would walk all connections of a busy node.
		if len(columns) <= inodeColumn || columns[stateColumn] != listening {
			break
		}
		for _, port := range ports {
			if strings.HasSuffix(columns[localColumn], fmt.Sprintf(":%04X", port)) {
				inodes = append(inodes, columns[inodeColumn])
			}
		}
	}
	return inodes, lines.Err()
}

// isOwnSocket reports whether this process has the socket with the given inode. It returns false if it cannot tell.
func isOwnSocket(inode string) bool {
	const dir = "/proc/self/fd/"
	descriptors, _ := os.ReadDir(dir)
	return slices.ContainsFunc(descriptors, func(fd os.DirEntry) bool {
		target, _ := os.Readlink(dir + fd.Name())
		return target == "socket:["+inode+"]"
	})
}

func findKubeProxy() (*kubeproxy.Leftovers, error) {
	var state kubeproxy.State
	for _, read := range []func(*kubeproxy.State) error{readBothBackends, readKubeProxyTables, readIPVSMode} {
		if err := retryInterruptedDump(func() error { return read(&state) }); err != nil {
			return nil, err
		}
	}
	return kubeproxy.Find(state), nil
}

// readBothBackends sets state.IPTables. kube-proxy's image chooses between iptables-legacy and iptables-nft by itself,
// so its rules may be in the backend that the agent does not use.
func readBothBackends(state *kubeproxy.State) error {
	state.IPTables = nil
	for _, f := range families() {
		for _, program := range iptablesBackends(f) {
			text, unreadable, err := saveText(f, program)
			if err != nil {
				return err
			}
			saved := kubeproxy.SavedRules{Program: program, Text: text}
			for at := range unreadable {
				jumps, err := listJumps(f, at)
				if err != nil {
					return err
				}
				saved.Jumps = append(saved.Jumps, jumps...)
			}
			state.IPTables = append(state.IPTables, saved)
		}
	}
	return nil
}

// listJumps reads over netlink the rules of a chain that lead to other chains.
func listJumps(f host.Family, at chainRef) (jumps []kubeproxy.Jump, err error) {
	rules, err := nftList(f, unix.NFT_MSG_GETRULE, at.attributes()...)
	for _, r := range rules {
		_, target, _ := readJump(r[unix.NFTA_RULE_EXPRESSIONS])
		if handle := r[unix.NFTA_RULE_HANDLE]; target != "" && len(handle) == 8 {
			jumps = append(jumps, kubeproxy.Jump{
				Table: at.table, Chain: at.chain, Handle: binary.BigEndian.Uint64(handle), Target: target,
			})
		}
	}
	return jumps, err
}

// iptablesBackends returns the agent's iptables program for the family f, and the program of the other backend if that
// is installed and may have rules.
func iptablesBackends(f host.Family) []string {
	own := iptablesProgram(f)
	other := own + "-nft"
	if !iptablesIsLegacy() {
		other = legacyProgram(f)
		// The file is missing or empty unless a legacy table is loaded.
		names, _ := os.ReadFile("/proc/thread-self/net/" + strings.TrimSuffix(own, "tables") + "_tables_names")
		if len(names) == 0 {
			return []string{own}
		}
	}
	if _, err := exec.LookPath(other + "-save"); err != nil {
		return []string{own}
	}
	if _, err := nftList(f, unix.NFT_MSG_GETTABLE); err != nil && iptablesIsLegacy() {
		return []string{own} // the kernel lacks nftables
	}
	return []string{own, other}
}

// readKubeProxyTables sets state.NFTables. It runs nft only for a table that exists, because the agent does not need
// that program otherwise.
func readKubeProxyTables(state *kubeproxy.State) error {
	state.NFTables = nil
	for _, f := range families() {
		tables, err := nftList(f, unix.NFT_MSG_GETTABLE)
		if err != nil && !iptablesIsLegacy() { // with iptables-legacy, the kernel may lack nftables
			return fmt.Errorf("nftables tables: %w", err)
		}
		for _, attributes := range tables {
			if nftText(attributes[unix.NFTA_TABLE_NAME]) != kubeproxy.NFTableName {
				continue
			}
			table := kubeproxy.NFTable{Family: strings.TrimSuffix(iptablesProgram(f), "tables")}
			// An older nft may fail to print what a newer one has written. It can still delete the table.
			table.Text, _ = runCommand("", "nft", "list", "table", table.Family, kubeproxy.NFTableName)
			state.NFTables = append(state.NFTables, table)
		}
	}
	return nil
}

// readIPVSMode sets the fields of state that describe ipsets, virtual servers and kube-proxy's link.
func readIPVSMode(state *kubeproxy.State) (err error) {
	if state.IPSets, err = saveKubeProxySets(); err != nil {
		return err
	}
	if state.VirtualServers, err = virtualServers(); err != nil {
		return err
	}
	_, err = netlink.LinkByName(kubeproxy.Device)
	if errors.As(err, &netlink.LinkNotFoundError{}) {
		return nil
	}
	state.HasDevice = err == nil
	return err
}

// saveKubeProxySets returns the output of "ipset save" for kube-proxy's sets. It skips others, which may be large.
func saveKubeProxySets() (string, error) {
	names, err := runCommand("", "ipset", "list", "-n")
	if err != nil {
		return "", err
	}
	var saved strings.Builder
	for name := range strings.FieldsSeq(names) {
		if !kubeproxy.IsSet(name) {
			continue
		}
		text, err := runCommand("", "ipset", "save", name)
		if err != nil {
			return "", err
		}
		saved.WriteString(text)
	}
	return saved.String(), nil
}
