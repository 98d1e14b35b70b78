package main

import (
	"fmt"
	"log"
	"os"
	"path/filepath"
	"strings"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/remote"
)

var images = []string{"towtank", "towtank-ovs"}

// push uploads the images and the chart in the output directory to registry, using the credentials stored by docker
// login or helm registry login.
func (r *release) push(registry string) error {
	registry = strings.TrimSuffix(registry, "/")
	// Require a host name, because the library would otherwise default to a public registry.
	_, err := name.NewRepository(registry+"/charts", name.StrictValidation)
	host, _, _ := strings.Cut(registry, "/")
	if err != nil || !strings.ContainsAny(host, ".:") || strings.Contains(registry, "://") {
		return fmt.Errorf("REGISTRY: found %q, allowed: HOST[:PORT][/PATH], such as registry.example/network", registry)
	}
	for _, file := range []string{r.imageName(images[0]), r.imageName(images[1]), r.chartName()} {
		if _, err := os.Stat(filepath.Join(r.out, file)); err != nil {
			return fmt.Errorf("%s is missing: make dist writes it", filepath.Join(r.out, file))
		}
	}
	for _, image := range images {
		tag, err := name.NewTag(registry + "/" + image + ":" + r.tag)
		if err != nil {
			return err
		}
		index, err := r.readImage(image)
		if err != nil {
			return fmt.Errorf("%s: %w", r.imageName(image), err)
		}
		log.Print(tag)
		err = remote.WriteIndex(tag, index, remote.WithContext(r.ctx),
			remote.WithAuthFromKeychain(authn.DefaultKeychain))
		if err != nil {
			return err
		}
	}
	log.Printf("oci://%s/charts/towtank", registry)
	args := []string{"push", filepath.Join(r.out, r.chartName()), "oci://" + registry + "/charts"}
	if strings.HasPrefix(host, "localhost:") || strings.HasPrefix(host, "127.0.0.1:") {
		args = append(args, "--plain-http")
	}
	_, err = r.command(nil, "helm", args...)
	return err
}

// readImage unpacks the OCI archive of the named image, and returns the image's multi-architecture index.
func (r *release) readImage(image string) (v1.ImageIndex, error) {
	dir := filepath.Join(r.work, image)
	if err := os.Mkdir(dir, 0o755); err != nil {
		return nil, err
	}
	if _, err := r.command(nil, "tar", "-xf", filepath.Join(r.out, r.imageName(image)), "-C", dir); err != nil {
		return nil, err
	}
	top, err := layout.ImageIndexFromPath(dir)
	if err != nil {
		return nil, err
	}
	list, err := top.IndexManifest()
	if err != nil {
		return nil, err
	} else if len(list.Manifests) != 1 {
		return nil, fmt.Errorf("found %d images, allowed: 1", len(list.Manifests))
	}
	return top.ImageIndex(list.Manifests[0].Digest)
}
