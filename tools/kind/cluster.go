package main

import (
	"errors"
	"fmt"
	"os"
	"time"

	"sigs.k8s.io/kind/pkg/apis/config/v1alpha4"
	"sigs.k8s.io/kind/pkg/cluster"
	"sigs.k8s.io/kind/pkg/cmd"
	kindexec "sigs.k8s.io/kind/pkg/exec"
)

func provider() *cluster.Provider {
	return cluster.NewProvider(cluster.ProviderWithDocker(), cluster.ProviderWithLogger(cmd.NewLogger()))
}

// withOutput adds the output of the failed command to an error from kind, which would show only the exit status.
func withOutput(err error) error {
	if failed := kindexec.RunErrorForError(err); failed != nil {
		return fmt.Errorf("%w\n%s", err, failed.Output)
	}
	return err
}

// startCluster creates the cluster or resumes an existing one, and writes the kubeconfig.
func startCluster(nodeImage string) (resumed bool, err error) {
	existing, err := provider().ListNodes(clusterName)
	if err != nil {
		return false, withOutput(err)
	}
	if len(existing) == 0 {
		return false, createCluster(nodeImage)
	}
	if err := resumeCluster(); err != nil {
		return false, fmt.Errorf("the cluster %s does not work; make kind-down deletes it: %w", clusterName, err)
	}
	return true, withOutput(provider().ExportKubeConfig(clusterName, kubeconfig, false))
}

func createCluster(nodeImage string) error {
	config := &v1alpha4.Cluster{
		Networking: v1alpha4.Networking{DisableDefaultCNI: true},
		Nodes: []v1alpha4.Node{
			{Role: v1alpha4.ControlPlaneRole}, {Role: v1alpha4.WorkerRole}, {Role: v1alpha4.WorkerRole},
		},
	}
	err := provider().Create(clusterName, cluster.CreateWithV1Alpha4Config(config),
		cluster.CreateWithNodeImage(nodeImage), cluster.CreateWithKubeconfigPath(kubeconfig))
	if err != nil {
		return fmt.Errorf("%w\nkind could not create the nodes; docs/plugin/kind.md has a common cause", withOutput(err))
	}
	return nil
}

// resumeCluster starts all nodes, and waits until their kubelets answer through the API server. A Node's status would
// not do, because it stays Ready for a while after the node has stopped.
func resumeCluster() error {
	if _, err := output(docker(append([]string{"start"}, nodeNames...)...)); err != nil {
		return err
	}
	return retry(3*time.Minute, func() error {
		for _, name := range nodeNames {
			if _, err := output(kubectl("get", "--raw", "/api/v1/nodes/"+name+"/proxy/healthz")); err != nil {
				return err
			}
		}
		return nil
	})
}

func deleteCluster() error {
	if err := provider().Delete(clusterName, kubeconfig); err != nil {
		return withOutput(err)
	}
	if err := os.Remove(kubeconfig); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}
