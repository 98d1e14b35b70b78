package main

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// noHTTP is what the simulator needs of the file whose variables bring HTTP and TLS along: a tenth of the download.
const noHTTP = `package net

import (
	"errors"
	"io"
	"net"
)

func IsTimeout(err error) bool {
	var n net.Error
	return errors.As(err, &n) && n.Timeout()
}

func IsProbableEOF(err error) bool { return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) }
`

// noCBOR takes the place of the package by which Kubernetes' types link a CBOR codec. The simulator reads only JSON.
const noCBOR = `package direct

import "errors"

func Marshal(any) ([]byte, error) { return nil, errors.ErrUnsupported }

func Unmarshal([]byte, any) error { return errors.ErrUnsupported }

func Diagnose([]byte) (string, error) { return "", errors.ErrUnsupported }
`

// withoutHTTP writes a go.mod below dir with which k8s.io/apimachinery comes without its HTTP client and CBOR, and
// k8s.io/api without its String methods. It returns the file's name.
func withoutHTTP(dir string) (string, error) {
	const module = "k8s.io/apimachinery"
	where := func(args ...string) (string, error) {
		out, err := exec.Command("go", args...).Output()
		return strings.TrimSpace(string(out)), err
	}
	from, err := where("list", "-m", "-f", "{{.Dir}}", module)
	if err != nil {
		return "", fmt.Errorf("go list -m %s: %w", module, err)
	}
	root, err := where("list", "-m", "-f", "{{.Dir}}")
	if err != nil {
		return "", fmt.Errorf("go list -m: %w", err)
	}
	to := filepath.Join(dir, "apimachinery")
	if err := os.CopyFS(to, os.DirFS(from)); err != nil {
		return "", err
	}
	for name, text := range map[string]string{
		"pkg/util/net/http.go": noHTTP, "pkg/runtime/serializer/cbor/direct/direct.go": noCBOR,
	} {
		if err := os.Remove(filepath.Join(to, name)); err != nil {
			return "", err // it was renamed: look what brings it now
		}
		if err := os.WriteFile(filepath.Join(to, name), []byte(text), 0o644); err != nil {
			return "", err
		}
	}
	if err := os.Remove(filepath.Join(to, "pkg/apis/meta/v1", fieldDocs)); err != nil {
		return "", err
	}
	goroot, err := where("env", "GOROOT")
	if err != nil {
		return "", fmt.Errorf("go env GOROOT: %w", err)
	}
	if err := onlyConstants(module, to, goroot); err != nil {
		return "", err
	}
	const api = "k8s.io/api"
	types, err := where("list", "-m", "-f", "{{.Dir}}", api)
	if err == nil {
		err = withoutStrings(types, filepath.Join(dir, "api"))
	}
	if err != nil {
		return "", fmt.Errorf("copying %s: %w", api, err)
	}
	for _, name := range []string{"go.mod", "go.sum"} {
		data, err := os.ReadFile(filepath.Join(root, name))
		if err != nil {
			return "", err
		}
		if name == "go.mod" {
			data = fmt.Appendf(data, "\nreplace %s => %s\n", module, to)
			data = fmt.Appendf(data, "replace %s => %s\n", api, filepath.Join(dir, "api"))
		}
		if err := os.WriteFile(filepath.Join(dir, name), data, 0o644); err != nil {
			return "", err
		}
	}
	return filepath.Join(dir, "go.mod"), nil
}

// onlyConstants has two packages of a copy of apimachinery import, in the place of net/http, a package with the little
// that they need of it. To initialise net/http takes Go's cryptography and the tables of IDNA.
func onlyConstants(module, dir, goroot string) error {
	files := map[string][]byte{
		"http/abort.go": []byte("package http\n\nimport \"errors\"\n\nvar ErrAbortHandler = errors.New(\"abort\")\n"),
	}
	for _, name := range []string{"status.go", "method.go"} {
		text, err := os.ReadFile(filepath.Join(goroot, "src/net/http", name))
		if err != nil {
			return err
		}
		files["http/"+name] = text
	}
	for _, name := range []string{"pkg/api/errors/errors.go", "pkg/util/runtime/runtime.go"} {
		text, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			return err
		}
		files[name] = bytes.Replace(text, []byte(`"net/http"`), []byte(`"`+module+`/http"`), 1)
	}
	if err := os.Mkdir(filepath.Join(dir, "http"), 0o755); err != nil {
		return err
	}
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(dir, name), text, 0o644); err != nil {
			return err
		}
	}
	return nil
}
