// Command kind implements make kind and make kind-down; see docs/plugin/kind.md. It runs docker, helm and bin/towtank,
// and uses kind as a library.
package main

import (
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"slices"
	"time"
)

// Everything that this command creates is named after the cluster, which is how down finds it.
const (
	clusterName  = "towtank-demo"
	controlPlane = clusterName + "-control-plane"
	outside      = clusterName + "-outside"   // the container of the server outside the cluster
	registry     = clusterName + ".localhost" // only a prefix of image names; nothing is pushed or pulled
	kubeconfig   = "bin/" + clusterName + ".kubeconfig"
)

var nodeNames = []string{controlPlane, clusterName + "-worker", clusterName + "-worker2"}

func main() {
	log.SetFlags(0)
	root := flag.String("root", ".", "the top `directory` of Towtank's source")
	nodeImage := flag.String("node-image", "", "the `image` of the nodes (default: kind's)")
	datapath := flag.String("datapath", "", "system or netdev (default: system if the kernel supports it)")
	flag.Parse()
	if !slices.Contains([]string{"", "system", "netdev"}, *datapath) {
		log.Fatalf("KIND_DATAPATH: found %q, allowed: system, netdev", *datapath)
	}
	if err := os.Chdir(*root); err != nil {
		log.Fatal(err)
	}
	var err error
	switch flag.Arg(0) {
	case "preflight":
		err = preflight()
	case "up":
		err = up(*nodeImage, *datapath)
	case "down":
		err = down()
	default:
		err = errors.New("usage: kind [flags] preflight|up|down")
	}
	if err != nil {
		log.Fatal(err)
	}
}

// preflight returns an error if Docker cannot build and run images.
func preflight() error {
	if _, err := output(docker("version")); err != nil {
		return fmt.Errorf("make kind needs a running Docker engine that you may use: %w", err)
	}
	if _, err := output(docker("buildx", "version")); err != nil {
		return fmt.Errorf("make kind needs Docker's buildx plugin (docker-buildx or docker-buildx-plugin): %w", err)
	}
	return nil
}

// up creates or updates the cluster and the example. Every step can be repeated.
func up(nodeImage, datapath string) error {
	log.Print("==> Building the images")
	built, err := buildImages()
	if err != nil {
		return err
	}
	log.Print("==> Starting the nodes")
	resumed, err := startCluster(nodeImage)
	if err != nil {
		return err
	}
	log.Print("==> Loading the images")
	if err := loadImages(built); err != nil {
		return err
	}
	log.Print("==> Installing the chart")
	if err := installChart(built, datapath); err != nil {
		return err
	}
	if err := awaitWorkloads(); err != nil {
		return errors.Join(err, check()) // check prints the cause
	}
	log.Print("==> Starting the example")
	started, err := startExample(built.example)
	if err != nil {
		return errors.Join(err, check())
	}
	log.Print("==> Running towtank check")
	checkAll := func() error { return check("--outside", started.Server.String()+":80") }
	err = checkAll()
	if err != nil && resumed {
		// Pods keep their old status for a while after their node has restarted, so awaitWorkloads may not have waited.
		log.Print("==> Repeating the check, because nodes may still be starting")
		err = retry(2*time.Minute, checkAll)
	}
	if err != nil {
		return err
	}
	if err := retry(time.Minute, started.probe); err != nil { // the holder may have changed
		return err
	}
	return started.printInstructions()
}

// check runs towtank check, with enough time for a machine that three nodes keep busy.
func check(args ...string) error {
	args = append([]string{"check", "--kubeconfig", kubeconfig, "--timeout=3m"}, args...)
	return run(exec.Command("bin/towtank", args...))
}

// down removes the containers, the images and the kubeconfig. It keeps what other clusters and builds share: the
// Docker network, the pulled images and the build cache.
func down() error {
	if err := removeServer(); err != nil {
		return err
	}
	if err := deleteCluster(); err != nil {
		return err
	}
	return removeImages()
}
