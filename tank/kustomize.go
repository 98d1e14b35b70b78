//go:build towtank_kustomize

package tank

// With this tag a test contains kustomize, so that it can render kustomizations on a machine without Go.
import _ "towtank/internal/try/kustomize"
