package main

import (
	"archive/tar"
	"cmp"
	"os"
	"path/filepath"
	"runtime"

	"github.com/goreleaser/nfpm/v2"
	"github.com/goreleaser/nfpm/v2/deb"
	"github.com/goreleaser/nfpm/v2/files"
)

// plugin is the file name under which kubectl finds towtank as a plugin.
const plugin = "kubectl-towtank"

// shells lists the shells that get a completion script, each with the script's path in the Debian package.
var shells = []struct{ name, debian string }{
	{"bash", "/usr/share/bash-completion/completions/towtank"},
	{"fish", "/usr/share/fish/vendor_completions.d/towtank.fish"},
	{"zsh", "/usr/share/zsh/vendor-completions/_towtank"},
}

var licences = []string{"LICENSE", "NOTICE"}

// commandLine builds the towtank command for each platform, and packs it as a .tar.gz archive. For Linux it also writes
// a Debian package.
func (r *release) commandLine() error {
	here, err := r.build(platform{runtime.GOOS, runtime.GOARCH}, "towtank")
	if err != nil {
		return err
	}
	extras := []entry{{name: plugin, link: "towtank"}}
	for _, name := range licences {
		extras = append(extras, entry{name: name, from: filepath.Join(r.root, name)})
	}
	for _, s := range shells {
		text, err := r.command(nil, filepath.Join(here, "towtank"), "completion", s.name)
		if err = cmp.Or(err, os.WriteFile(filepath.Join(r.work, s.name), text, 0o644)); err != nil {
			return err
		}
		extras = append(extras, entry{name: "completions/towtank." + s.name, text: string(text)})
	}
	for _, p := range r.platforms {
		path := r.outputPath("towtank_%s_%s_%s.tar.gz", r.version, p.os, p.arch)
		dir, err := r.build(p, "towtank")
		if err != nil {
			return err
		}
		program := entry{name: "towtank", from: filepath.Join(dir, "towtank"), mode: 0o755}
		err = writeArchive(path, func(w *tar.Writer) error { return cmp.Or(r.add(w, program), r.add(w, extras...)) })
		if err == nil && p.os == "linux" {
			err = r.debianPackage(program.from, p.arch)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// debianPackage writes the .deb file of the towtank command for one architecture. The first argument is the path of the
// compiled binary.
func (r *release) debianPackage(program, arch string) error {
	contents := files.Contents{
		{Source: program, Destination: "/usr/bin/towtank", FileInfo: &files.ContentFileInfo{Mode: 0o755}},
		{Source: "towtank", Destination: "/usr/bin/" + plugin, Type: files.TypeSymlink},
	}
	readable := func(from, to string) {
		contents = append(contents,
			&files.Content{Source: from, Destination: to, FileInfo: &files.ContentFileInfo{Mode: 0o644}})
	}
	for _, name := range licences {
		readable(filepath.Join(r.root, name), "/usr/share/doc/towtank/"+name)
	}
	readable(filepath.Join(r.root, "NOTICE"), "/usr/share/doc/towtank/copyright") // the name that Debian requires
	for _, s := range shells {
		readable(filepath.Join(r.work, s.name), s.debian)
	}
	info := nfpm.WithDefaults(&nfpm.Info{
		Name: "towtank", Version: r.version, Arch: arch, Section: "net", Priority: "optional", License: "Apache-2.0",
		Maintainer: "The Towtank Authors", MTime: r.time, DisableGlobbing: true,
		Description: "simulator and command line of the Kubernetes network plugin Towtank\n" +
			"It runs scenarios and manifests in a simulated cluster, and checks and traces real ones.",
		Overridables: nfpm.Overridables{Contents: contents},
	})
	f, err := os.Create(r.outputPath("towtank_%s_%s.deb", r.version, arch))
	if err != nil {
		return err
	}
	return cmp.Or(deb.Default.Package(info, f), f.Close())
}
