package daemon

import (
	"context"
	"os/exec"
	"slices"
	"strings"
	"time"

	"k8s.io/klog/v2"

	"towtank/agent/shell"
)

// reportKubeProxy looks for the nftables tables of kube-proxy each minute, and reports them in Events. It returns as
// soon as it finds no such table, listTables fails, or ctx ends. The rules in kube-proxy's tables drop the node's
// connections to every ClusterIP that the tables do not list. The agent does not delete the tables, because kube-proxy
// may still be running.
func reportKubeProxy(ctx context.Context, listTables func() ([]byte, error), lacks *shell.Lacks, log klog.Logger) {
	for {
		text, err := listTables()
		if err != nil {
			// The agent itself does not need nft.
			log.Info("Could not look for the nftables tables of kube-proxy", "reason", err)
			return
		}
		var commands []string
		for _, table := range []string{"table ip kube-proxy", "table ip6 kube-proxy"} {
			if slices.Contains(strings.Split(string(text), "\n"), table) {
				commands = append(commands, "nft delete "+table)
			}
		}
		if len(commands) == 0 {
			lacks.Pass("KubeProxyLeftovers")
			return
		}
		lacks.Say("KubeProxyLeftovers", "This node has nftables rules of kube-proxy. "+
			"Once kube-proxy has stopped, they drop the node's connections to newer Services. "+
			"Remove kube-proxy, then run on the node: "+strings.Join(commands, "; "))
		if !sleep(ctx, time.Minute) {
			return
		}
	}
}

// listTables returns the output of "nft list tables" on the node.
func (n *node) listTables() ([]byte, error) {
	args := []string{"nft", "list", "tables"}
	if n.o.Netns != "" {
		args = append([]string{"ip", "netns", "exec", n.o.Netns}, args...)
	}
	return exec.Command(args[0], args[1:]...).Output()
}
