// Package kustomize provides the kustomize library to package inputs. A program imports this package for its side
// effect. The program can then render kustomizations in a child process of its own executable; see inputs.Link.
package kustomize

import (
	"path/filepath"

	"sigs.k8s.io/kustomize/api/krusty"
	"sigs.k8s.io/kustomize/api/types"
	"sigs.k8s.io/kustomize/kyaml/filesys"
	"sigs.k8s.io/kustomize/kyaml/kio"

	"towtank/internal/try/inputs"
)

func init() { inputs.Link(library{}) }

type library struct{}

func (library) Build(dir string, files inputs.Files) (yaml []byte, isMistake bool, err error) {
	kustomizer := krusty.MakeKustomizer(krusty.MakeDefaultOptions())
	resources, err := kustomizer.Run(fileSystem{filesys.MakeFsOnDisk(), files}, dir)
	if err != nil {
		return nil, !types.IsErrOnlyBuiltinPluginsAllowed(err), err // plugins are disabled only here
	}
	yaml, err = resources.AsYaml()
	return yaml, false, err
}

func (library) Parses(data []byte) bool {
	_, err := kio.FromBytes(data)
	return err == nil
}

// fileSystem is the file system that kustomize sees. It reads file contents through the field files, which can also
// provide files that are not on disk. All other operations go to the disk.
type fileSystem struct {
	filesys.FileSystem
	files inputs.Files
}

func (f fileSystem) ReadFile(path string) ([]byte, error) { return f.files.ReadFile(path) }

func (f fileSystem) CleanedAbs(path string) (filesys.ConfirmedDir, string, error) {
	if f.files.IsVirtual(path) {
		return filesys.ConfirmedDir(filepath.Dir(path)), filepath.Base(path), nil
	}
	return f.FileSystem.CleanedAbs(path)
}
