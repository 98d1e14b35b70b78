package determinism

import (
	"go/ast"
	"go/types"
	"slices"
	"strings"
)

// banned lists, by package path, the functions whose result or timing differs between runs. In a package's list of
// function names, "*" matches every package-level function, and "-Name" exempts one function.
var banned = map[string]struct {
	names []string
	why   string
}{
	"time": {
		[]string{"Now", "Since", "Until", "Sleep", "After", "AfterFunc", "NewTimer", "NewTicker", "Tick"},
		"reads the wall clock; take the time as a parameter",
	},
	"context": {
		[]string{"WithTimeout", "WithDeadline", "WithTimeoutCause", "WithDeadlineCause"},
		"starts a timer of the wall clock; set a deadline on virtual time",
	},
	"math/rand": {[]string{"*", "-New", "-NewSource", "-NewZipf"}, "uses the global generator; take a *rand.Rand"},
	"math/rand/v2": {[]string{"*", "-New", "-NewPCG", "-NewChaCha8", "-NewZipf"},
		"uses the global generator; take a *rand.Rand"},
	"crypto/rand":  {[]string{"*"}, "is random in every run; take a *rand.Rand"},
	"hash/maphash": {[]string{"*"}, "is seeded anew in every process; use hash/fnv"},
	"os":           {[]string{"Getpid", "Getppid", "Hostname"}, "differs from process to process"},
	"uuid":         {[]string{"New", "NewV4", "NewV7"}, "is random in every run; make the identifier from the seed"},
	"github.com/google/uuid": {
		[]string{"New", "NewString", "NewRandom", "NewUUID", "NewV6", "NewV7", "Must"},
		"is random in every run; make the identifier from the seed",
	},
	"k8s.io/apimachinery/pkg/util/uuid": {[]string{"*"}, "is random in every run; make the identifier from the seed"},
	"k8s.io/apimachinery/pkg/util/rand": {[]string{"*"}, "uses a global generator; take a *rand.Rand"},
	"k8s.io/apimachinery/pkg/util/wait": {[]string{"*"}, "waits on the wall clock"},
}

// checkUse reports a finding if the identifier refers to a nondeterministic function or variable. It does not matter
// whether the function is called or used as a value. The stack holds the identifier's ancestors in the syntax tree.
func (c *checker) checkUse(id *ast.Ident, stack []ast.Node) {
	switch obj := c.pass.TypesInfo.Uses[id].(type) {
	case *types.Var:
		if obj.Pkg() != nil && obj.Pkg().Path() == "crypto/rand" {
			c.report(id.Pos(), "crypto/rand.%s is random in every run; take a *rand.Rand", obj.Name())
		}
	case *types.Func:
		if obj.Pkg() == nil {
			return
		}
		path := obj.Pkg().Path()
		name := obj.Name()
		if sig := obj.Signature(); sig.Recv() != nil {
			c.checkMethod(id, obj, path)
			return
		}
		b := banned[path]
		isListed := slices.Contains(b.names, name) || slices.Contains(b.names, "*")
		isExempt := slices.Contains(b.names, "-"+name)
		if isListed && !isExempt {
			c.report(id.Pos(), "%s.%s %s", path, name, b.why)
		}
		if path == "maps" && (name == "Keys" || name == "Values" || name == "All") {
			c.checkMapIterator(id, name, stack)
		}
	}
}

// checkMethod reports a finding if obj is a method that yields elements in map order, such as sync.Map's Range. The
// path is the import path of the method's package.
func (c *checker) checkMethod(id *ast.Ident, obj *types.Func, path string) {
	name := obj.Name()
	switch {
	case path == "k8s.io/apimachinery/pkg/util/sets" && (name == "UnsortedList" || name == "PopAny"):
		c.report(id.Pos(), "%s takes elements in the order of a map; use sets.List", name)
	case path == "reflect" && (name == "MapKeys" || name == "MapRange"):
		c.report(id.Pos(), "reflect's %s walks in the order of a map; sort the keys first", name)
	case path == "sync" && name == "Range":
		c.report(id.Pos(), "sync.Map's Range walks in the order of a map; sort the keys first")
	}
}

// sorters are the functions of package slices that collect an iterator into a sorted slice.
var sorters = []string{"Sorted", "SortedFunc", "SortedStableFunc"}

// checkMapIterator reports a finding for a use of maps.Keys, maps.Values or maps.All. There is no finding if the
// iterator is passed directly to slices.Sorted or a variant of it. The result of maps.All may also be passed to
// maps.Collect or maps.Insert.
func (c *checker) checkMapIterator(id *ast.Ident, name string, stack []ast.Node) {
	// Walk up the ancestors to find two calls: the call of the maps function, and the call that takes its result as an
	// argument.
	n := ast.Node(id)
	var calls []*ast.CallExpr
	for i := len(stack) - 1; i >= 0 && len(calls) < 2; i-- {
		switch p := stack[i].(type) {
		case *ast.SelectorExpr, *ast.ParenExpr, *ast.IndexExpr, *ast.IndexListExpr:
		case *ast.CallExpr:
			isCallee := ast.Unparen(p.Fun) == n
			isArgument := slices.ContainsFunc(p.Args, func(a ast.Expr) bool { return a == n })
			if (len(calls) == 0 && !isCallee) || (len(calls) == 1 && !isArgument) {
				i = 0
				continue
			}
			calls = append(calls, p)
		default:
			i = 0
			continue
		}
		n = stack[i]
	}
	if len(calls) == 2 {
		if f := callee(c.pass.TypesInfo, calls[1]); f != nil && f.Pkg() != nil {
			p := f.Pkg().Path()
			sorts := p == "slices" && slices.Contains(sorters, f.Name())
			fillsMap := p == "maps" && (f.Name() == "Collect" || f.Name() == "Insert")
			if sorts || (fillsMap && name == "All") {
				return
			}
		}
	}
	c.report(id.Pos(), "maps.%s yields in the order of the map; "+
		"pass it directly to slices.Sorted, SortedFunc or SortedStableFunc", name)
}

// callee returns the function or method that the call expression invokes. It returns nil for a function value, a
// builtin or a conversion.
func callee(info *types.Info, call *ast.CallExpr) *types.Func {
	fun := ast.Unparen(call.Fun)
	switch f := fun.(type) {
	case *ast.IndexExpr:
		fun = ast.Unparen(f.X)
	case *ast.IndexListExpr:
		fun = ast.Unparen(f.X)
	}
	var id *ast.Ident
	switch f := fun.(type) {
	case *ast.Ident:
		id = f
	case *ast.SelectorExpr:
		id = f.Sel
	default:
		return nil
	}
	fn, _ := info.Uses[id].(*types.Func)
	if fn != nil {
		fn = fn.Origin()
	}
	return fn
}

// isBuiltin reports whether the call expression invokes one of the named builtin functions.
func isBuiltin(info *types.Info, call *ast.CallExpr, names ...string) bool {
	id, ok := ast.Unparen(call.Fun).(*ast.Ident)
	if !ok {
		return false
	}
	b, ok := info.Uses[id].(*types.Builtin)
	return ok && slices.Contains(names, b.Name())
}

// purePackages are the packages whose functions and value-receiver methods are assumed to have no side effects.
var purePackages = []string{
	"strings", "strconv", "unicode", "unicode/utf8", "math", "math/bits", "cmp", "errors", "net/netip", "path",
	"k8s.io/apimachinery/pkg/types", "k8s.io/utils/ptr",
}

// pureFunctions lists functions that have no side effects, although their package is not in purePackages. The key is
// the package path. A trailing * in a name matches any suffix.
var pureFunctions = map[string][]string{
	"fmt":   {"Sprint*", "Errorf"},
	"net":   {"Parse*", "JoinHostPort", "SplitHostPort", "CIDRMask"},
	"bytes": {"Equal", "Compare", "Contains*", "HasPrefix", "HasSuffix", "Index*", "Trim*", "Clone"},
	"slices": {"Contains*", "Index*", "Equal*", "Compare*", "Clone", "Max*", "Min*", "BinarySearch*", "Concat",
		"Sorted*", "Collect", "IsSorted*", "Repeat"},
	"maps": {"Clone", "Equal*", "Keys", "Values"},
	"time": {"Duration", "Date", "Unix*", "Parse*"},
}

// pureMethods lists methods that are treated as having no side effects, although their package is not in purePackages.
// The key is the package path. A trailing * in a name matches any suffix.
var pureMethods = map[string][]string{
	// Time and Duration are values. Timers are reported where they are created.
	"time":                                 {"*"},
	"k8s.io/apimachinery/pkg/apis/meta/v1": {"Get*", "DeepCopy*", "Before", "Equal", "IsZero"},
	"k8s.io/apimachinery/pkg/labels":       {"Matches", "Empty", "String", "Has", "Get"},
}

func matches(patterns []string, name string) bool {
	return slices.ContainsFunc(patterns, func(p string) bool {
		prefix, open := strings.CutSuffix(p, "*")
		return p == name || (open && strings.HasPrefix(name, prefix))
	})
}

// knownPure reports whether function f is assumed to have no side effects, without analysis of its body. This is true
// if purePackages, pureFunctions or pureMethods covers the function. It is also true of every String method, and of
// error.Error.
func knownPure(f *types.Func) bool {
	if f.Pkg() == nil {
		return f.Name() == "Error" // the method of the predeclared interface
	}
	path := f.Pkg().Path()
	if recv := f.Signature().Recv(); recv != nil {
		if _, pointer := types.Unalias(recv.Type()).(*types.Pointer); !pointer && slices.Contains(purePackages, path) {
			return true
		}
		return f.Name() == "String" || matches(pureMethods[path], f.Name())
	}
	return slices.Contains(purePackages, path) || matches(pureFunctions[path], f.Name())
}
