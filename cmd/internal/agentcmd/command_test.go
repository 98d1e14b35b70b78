//go:build linux

package agentcmd

import (
	"strings"
	"testing"
	"time"

	appsv1 "k8s.io/api/apps/v1"

	"towtank/deploy"
	"towtank/sim/kube"
)

// The DaemonSet passes only flags that the agent defines.
func TestManifestFlags(t *testing.T) {
	c, err := kube.New(kube.Config{Now: time.Now, IPv4: true})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.Apply(deploy.Agent, "agent.yaml"); err != nil {
		t.Fatal(err)
	}
	o, err := c.Get(kube.KindDaemonSet, "kube-system", "towtank-agent")
	if err != nil {
		t.Fatal(err)
	}
	agent := o.(*appsv1.DaemonSet).Spec.Template.Spec.Containers[0]
	if len(agent.Command) != 1 || agent.Command[0] != "towtank-agent" || len(agent.Args) == 0 {
		t.Errorf("the container runs %v %v", agent.Command, agent.Args)
	}
	if err := command(nil).ParseFlags(agent.Args); err != nil {
		t.Error(err)
	}
}

// The error for an invalid command line names the mistake.
func TestBadFlags(t *testing.T) {
	t.Setenv("NODE_NAME", "")
	for want, args := range map[string][]string{
		"--node":     {"--node", ""},
		"1 to 65535": {"--node", "n1", "--gossip-port", "0"},
		"settings":   {"--node", "n1", "--settings", "/nowhere"},
		"--gossip-keys or --gossip-key is required": {"--node", "n1"},
		"16, 24 or 32":    {"--node", "n1", "--gossip-key", "command.go"},
		"unknown command": {"now"},
		"nobody.sock":     {"status", "--status-socket", t.TempDir() + "/nobody.sock"},
	} {
		c := command(nil)
		c.SetArgs(args)
		if err := c.ExecuteContext(t.Context()); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v: %v, want %q", args, err, want)
		}
	}
}
