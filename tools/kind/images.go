package main

import (
	"fmt"
	"io"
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

// loadImages copies the images that any node lacks to all nodes.
func loadImages(built images) error {
	all, err := provider().ListNodes(clusterName)
	if err != nil {
		return withOutput(err)
	}
	missing, err := missingImages(all, built)
	if err != nil || len(missing) == 0 {
		return err
	}
	archive, err := os.CreateTemp("bin", clusterName)
	if err != nil {
		return err
	}
	defer archive.Close()
	if err := os.Remove(archive.Name()); err != nil { // so that an interrupted run leaves nothing behind
		return err
	}
	save := docker(append([]string{"save"}, missing...)...)
	save.Stdout = archive
	save.Stderr = os.Stderr
	if err := save.Run(); err != nil {
		return fmt.Errorf("docker save: %w", err)
	}
	for _, node := range all {
		if _, err := archive.Seek(0, io.SeekStart); err != nil {
			return err
		}
		if err := nodeutils.LoadImageArchive(node, archive); err != nil {
			return fmt.Errorf("loading images on %s: %w", node, withOutput(err))
		}
	}
	return nil
}

// missingImages returns the names of the built images that at least one of the nodes lacks.
func missingImages(all []nodes.Node, built images) (missing []string, err error) {
	for _, node := range all {
		present, err := output(docker("exec", node.String(), "ctr", "--namespace=k8s.io", "images", "list", "--quiet"))
		if err != nil {
			return nil, err
		}
		for _, name := range []string{built.towtank.String(), built.ovs.String(), built.example.String()} {
			if !strings.Contains(present, name) && !slices.Contains(missing, name) {
				missing = append(missing, name)
			}
		}
	}
	return missing, nil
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
