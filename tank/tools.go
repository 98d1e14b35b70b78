//go:build towtank_tools

package tank

// This file is never compiled. It makes go mod vendor keep the program that Apply runs for a kustomization.
import _ "towtank/internal/try/kustomize/renderer"
