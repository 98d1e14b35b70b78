// Command site writes the web page as a static site that any file server can host. The site includes the simulator,
// compiled to WebAssembly.
//
//	go run ./internal/view/site [-o site] [-bugs]
package main

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/andybalholm/brotli"

	"towtank/internal/view"
	"towtank/internal/view/session"
	"towtank/scenarios/gallery"
	"towtank/scenarios/runner"
)

// maxBytes limits the total size of the site's files. The recorded runs that the flag -bugs adds do not count.
const maxBytes = 9_000_000

// These are Brotli compression levels. smallQuality takes about two minutes, and makes the download a tenth smaller
// than level 9 does.
const (
	quickQuality = 4
	smallQuality = 10
)

func main() {
	out := flag.String("o", "site", "the `directory` to write")
	bugs := flag.Bool("bugs", false, "add runs with bugs that others had: builds the agent with each of them")
	quick := flag.Bool("quick", false, "compress in seconds, and accept a download of any size")
	flag.Parse()
	if err := write(*out, *bugs, *quick); err != nil {
		fmt.Fprintln(os.Stderr, "site:", err)
		os.Exit(1)
	}
}

// write writes the static site into dir. If withBugs is true, the site includes recorded runs of agents into which
// known bugs were deliberately added. If quick is true, the simulator is compressed less, and maxBytes does not apply.
func write(dir string, withBugs, quick bool) error {
	total := 0
	put := func(name string, data []byte) error {
		total += len(data)
		file := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
			return err
		}
		return os.WriteFile(file, data, 0o644)
	}
	page := view.Page()
	if err := fs.WalkDir(page, ".", func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		data, err := fs.ReadFile(page, path)
		if err != nil {
			return err
		}
		if strings.HasPrefix(path, "js/") || strings.HasSuffix(path, ".css") {
			data = removableLines.ReplaceAll(data, nil)
		}
		if filepath.Ext(path) == ".css" {
			data = removableInStyles.ReplaceAll(data, []byte("$1$2"))
		}
		return put(path, data)
	}); err != nil {
		return err
	}
	var museum []view.Group
	if withBugs {
		group, err := recordBugs(dir)
		if err != nil {
			return err
		}
		museum = append(museum, group)
	}
	list, err := gallery.Examples()
	if err != nil {
		return err
	}
	list[0].Record = "first.json.gz"
	first, err := recordFirstRun(list[0])
	if err != nil {
		return err
	}
	if err := put(list[0].Record, first); err != nil {
		return err
	}
	examples, err := json.Marshal(append([]view.Group{{Examples: list}}, museum...))
	if err != nil {
		return err
	}
	if err := put("examples.json", examples); err != nil {
		return err
	}
	if err := put("commands.json", view.Commands()); err != nil {
		return err
	}
	root, err := exec.Command("go", "env", "GOROOT").Output()
	if err != nil {
		return fmt.Errorf("go env GOROOT: %w", err)
	}
	glue, err := os.ReadFile(filepath.Join(strings.TrimSpace(string(root)), "lib/wasm/wasm_exec.js"))
	if err != nil {
		return err
	}
	licence, code, _ := bytes.Cut(glue, []byte("\n\n"))
	code = removableLines.ReplaceAll(code, nil)
	if err := put("js/wasm_exec.js", fmt.Appendf(nil, "%s\n%s", licence, code)); err != nil {
		return err
	}
	quality := smallQuality
	if quick {
		quality = quickQuality
	}
	program, err := buildWasm(quality)
	if err != nil {
		return err
	}
	if err := put("towtank.wasm.br", program); err != nil {
		return err
	}
	if quick {
		return nil
	}
	fmt.Printf("%s: %.2f MB to load, of which the simulator is %.2f MB; %d kB are left below the limit\n", dir,
		float64(total)/1e6, float64(len(program))/1e6, (maxBytes-total)/1000)
	if total > maxBytes {
		return fmt.Errorf("found %d bytes to load, allowed: %d; see what the imports of cmd/towtank-web bring", total,
			maxBytes)
	}
	return nil
}

// removableLines matches the indentation, empty lines and comment lines in scripts and style sheets. The site omits
// them to save space. A JavaScript template literal must therefore not depend on them.
var removableLines = regexp.MustCompile(`(?m)^[ \t]*(//.*|/\*([^*]|\*+[^*/])*\*+/)?\n|^[ \t]+`)

// removableInStyles matches CSS comments, and the space around braces and after semicolons and colons.
var removableInStyles = regexp.MustCompile(`(?s)/\*.*?\*/|\s*([{}])\s*|([;:])\s+`)

// buildWasm compiles the simulator to WebAssembly, and returns the program compressed with Brotli. The program is
// compressed in advance because not every file server compresses responses.
func buildWasm(quality int) ([]byte, error) {
	tmp, err := os.MkdirTemp("", "towtank-site-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(tmp)
	file := filepath.Join(tmp, "towtank.wasm")
	build := exec.Command("go", "build", "-trimpath", "-buildvcs=false", "-ldflags=-s -w -buildid=", "-o", file,
		"towtank/cmd/towtank-web")
	build.Env = append(os.Environ(), "GOOS=js", "GOARCH=wasm")
	if text, err := build.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("building the simulator: %w\n%s", err, text)
	}
	data, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	// With its largest window, Brotli finds repetitions that are megabytes apart.
	var packed bytes.Buffer
	writer := brotli.NewWriterOptions(&packed, brotli.WriterOptions{Quality: quality, LGWin: 24})
	if _, err := writer.Write(data); err != nil {
		return nil, err
	}
	if err := writer.Close(); err != nil {
		return nil, err
	}
	return packed.Bytes(), nil
}

// gzipRecord compresses the record of a run with gzip, which browsers can decompress natively.
func gzipRecord(data []byte) ([]byte, error) {
	var b bytes.Buffer
	z, err := gzip.NewWriterLevel(&b, gzip.BestCompression)
	if err != nil {
		return nil, err
	}
	if _, err := z.Write(data); err != nil {
		return nil, err
	}
	if err := z.Close(); err != nil {
		return nil, err
	}
	return b.Bytes(), nil
}

// recordFirstRun runs example scenario x, and returns the recording of the run as gzipped JSON. The web page opens with
// this scenario, and shows the recording while the simulator is still loading.
func recordFirstRun(x gallery.Example) ([]byte, error) {
	answer := (&session.Session{}).Do(session.Request{Do: "run", File: x.Name, Source: x.Source, Seed: 1})
	if answer.Run == nil || answer.Run.Result != runner.Pass {
		return nil, fmt.Errorf("%s: %+v", x.Name, answer.Errors)
	}
	data, err := json.Marshal(answer.Run)
	if err != nil {
		return nil, err
	}
	return gzipRecord(data)
}
