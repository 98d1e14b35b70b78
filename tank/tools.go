//go:build towtank_tools

package tank

// This file is never compiled. It makes go mod vendor keep the program that renders kustomizations for a test
// that is built with the tag towtank_no_kustomize.
import _ "towtank/internal/try/kustomize/renderer"
