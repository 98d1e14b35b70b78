package main

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"sigs.k8s.io/kind/pkg/cluster/nodes"
	"sigs.k8s.io/kind/pkg/cluster/nodeutils"
)

// An image is a built image. Its tag comes from its ID, so an upgrade replaces exactly the Pods whose image changed.
type image struct{ name, tag string }

func (i image) String() string { return registry + "/" + i.name + ":" + i.tag }

// images are the images that the nodes need.
type images struct{ towtank, ovs, example image }

func buildImages() (built images, err error) {
	if built.towtank, err = build("towtank", "--file=deploy/Dockerfile", "--target=towtank", "."); err != nil {
		return built, err
	}
	if built.ovs, err = build("towtank-ovs", "--file=deploy/Dockerfile", "--target=towtank-ovs", "."); err != nil {
		return built, err
	}
	built.example, err = build("example", "tools/kind/example")
	return built, err
}

// build builds the named image, with the given arguments for docker buildx build.
func build(name string, args ...string) (image, error) {
	latest := image{name, "latest"}.String()
	// A provenance attestation would give every build a new ID.
	args = append([]string{"buildx", "build", "--load", "--provenance=false", "--tag", latest}, args...)
	if err := run(docker(args...)); err != nil {
		return image{}, err
	}
	id, err := output(docker("image", "inspect", "--format={{.Id}}", latest))
	if err != nil {
		return image{}, err
	}
	built := image{name, fmt.Sprintf("id-%.12s", strings.TrimPrefix(id, "sha256:"))}
	return built, run(docker("tag", latest, built.String()))
}

// loadImages copies each image to the nodes that lack it.
func loadImages(built images) error {
	all, err := provider().ListNodes(clusterName)
	if err != nil {
		return err
	}
	for _, node := range all {
		present, err := output(docker("exec", node.String(), "ctr", "--namespace=k8s.io", "images", "list", "--quiet"))
		if err != nil {
			return err
		}
		missing := []string{built.towtank.String(), built.ovs.String(), built.example.String()}
		missing = slices.DeleteFunc(missing, func(name string) bool { return strings.Contains(present, name) })
		if len(missing) == 0 {
			continue
		}
		if err := load(node, missing); err != nil {
			return fmt.Errorf("loading images on %s: %w", node, withOutput(err))
		}
	}
	return nil
}

// load pipes the named images from Docker to the node's containerd.
func load(node nodes.Node, names []string) error {
	save := docker(append([]string{"save"}, names...)...)
	save.Stderr = os.Stderr
	archive, err := save.StdoutPipe()
	if err != nil {
		return err
	}
	if err := save.Start(); err != nil {
		return err
	}
	err = nodeutils.LoadImageArchive(node, archive)
	archive.Close()
	_ = save.Wait() // the import fails on an incomplete archive, but need not read the padding of a complete one
	return err
}

// removeImages removes the tags of all builds. Docker keeps an image that has another tag.
func removeImages() error {
	names, err := output(docker("images", "--format={{.Repository}}:{{.Tag}}", "--filter=reference="+registry+"/*"))
	if err != nil || names == "" {
		return err
	}
	_, err = output(docker(append([]string{"image", "rm"}, strings.Fields(names)...)...))
	return err
}
