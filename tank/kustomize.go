//go:build !towtank_no_kustomize

package tank

// A test contains kustomize, so that it can render kustomizations on a machine without Go.
import _ "towtank/internal/try/kustomize"
