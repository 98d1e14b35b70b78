package main

import (
	"archive/tar"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// programs are the Towtank binaries in the towtank image.
var programs = []string{"towtank-agent", "towtank-controller", "towtank-cni", "towtank-peer"}

const bin = "usr/local/bin/"

// unqualified is the prefix that container runtimes add to an image name without a registry.
const unqualified = "docker.io/library/"

func (r *release) imageName(target string) string { return target + "_" + r.tag + ".oci.tar" }

// image builds the image for a stage of deploy/Dockerfile, and writes it as one OCI archive that covers all selected
// Linux architectures.
func (r *release) image(target string) error {
	path := r.outputPath("%s", r.imageName(target))
	var all []mutate.IndexAddendum
	for _, p := range r.platforms {
		if p.os != "linux" {
			continue
		}
		img, err := r.imageFor(target, p)
		if err != nil {
			return err
		}
		of := v1.Descriptor{Platform: &v1.Platform{OS: p.os, Architecture: p.arch}}
		all = append(all, mutate.IndexAddendum{Add: img, Descriptor: of})
	}
	if len(all) == 0 {
		return errors.New("-platforms has none of Linux")
	}
	dir := filepath.Join(r.work, target)
	l, err := layout.Write(dir, empty.Index)
	if err != nil {
		return err
	}
	if err := l.AppendIndex(mutate.AppendManifests(empty.Index, all...), layout.WithAnnotations(map[string]string{
		"io.containerd.image.name":          unqualified + target + ":" + r.tag,
		"org.opencontainers.image.ref.name": unqualified + target + ":" + r.tag,
	})); err != nil {
		return err
	}
	return writeArchive(path, func(w *tar.Writer) error {
		return fs.WalkDir(os.DirFS(dir), ".", func(name string, d fs.DirEntry, err error) error {
			if err != nil || d.IsDir() {
				return err
			}
			return r.add(w, entry{name: name, from: filepath.Join(dir, name)})
		})
	})
}

// cniPlugins builds the reference CNI plugins loopback and portmap for platform p, and returns their tar entries. This
// module's go.mod lists them as tools. The plugins are linked statically, because they are copied to nodes that lack
// them and cannot rely on a C library there.
func (r *release) cniPlugins(p platform) ([]entry, error) {
	dir := filepath.Join(r.work, "cni_"+p.arch)
	err := r.compile(p, filepath.Join(r.root, "tools/dist"), dir, "tool")
	var files []entry
	for _, name := range []string{"loopback", "portmap"} {
		files = append(files, entry{name: "usr/lib/cni/" + name, from: filepath.Join(dir, name), mode: 0o755})
	}
	return files, err
}

// imageFor builds the named container image for platform p. The image has two layers: Debian's packages, and Towtank's
// files.
func (r *release) imageFor(target string, p platform) (v1.Image, error) {
	config := v1.Config{
		Env: []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"},
		Labels: map[string]string{
			"org.opencontainers.image.title": target, "org.opencontainers.image.version": r.tag,
			"org.opencontainers.image.authors": "The Towtank Authors",
		},
	}
	var own []entry
	for _, name := range licences {
		own = append(own, entry{name: "usr/share/doc/towtank/" + name, from: filepath.Join(r.root, name)})
	}
	if target == "towtank-ovs" {
		config.Entrypoint = []string{target}
		// The source may be an earlier release, which has fewer scripts.
		scripts, err := fs.Glob(os.DirFS(filepath.Join(r.source, "deploy")), "towtank-*")
		if err != nil {
			return nil, err
		}
		for _, name := range scripts {
			own = append(own, entry{name: bin + name, from: filepath.Join(r.source, "deploy", name), mode: 0o755})
		}
	} else {
		dir, err := r.build(p, programs...)
		if err != nil {
			return nil, err
		}
		for _, name := range programs {
			own = append(own, entry{name: bin + name, from: filepath.Join(dir, name), mode: 0o755})
		}
		plugins, err := r.cniPlugins(p)
		if err != nil {
			return nil, err
		}
		own = append(own, plugins...)
	}
	lower, err := r.debianLayer(target, p.arch)
	if err != nil {
		return nil, err
	}
	upper := filepath.Join(r.work, target+"-"+p.arch+".tar.gz")
	if err := writeArchive(upper, func(w *tar.Writer) error { return r.add(w, own...) }); err != nil {
		return nil, err
	}
	img, err := mutate.ConfigFile(empty.Image, &v1.ConfigFile{
		OS: p.os, Architecture: p.arch, Created: v1.Time{Time: r.time.UTC()}, RootFS: v1.RootFS{Type: "layers"},
		Config: config,
	})
	if err != nil {
		return nil, err
	}
	img = mutate.ConfigMediaType(mutate.MediaType(img, types.OCIManifestSchema1), types.OCIConfigJSON)
	for _, file := range []string{lower, upper} {
		layer, err := tarball.LayerFromFile(file, tarball.WithMediaType(types.OCILayer))
		if err != nil {
			return nil, err
		}
		if img, err = mutate.AppendLayers(img, layer); err != nil {
			return nil, err
		}
	}
	return img, nil
}
