// Package determinism is a static analyzer for code that must be deterministic. Given the same events, the agent and
// the simulator must make the same decisions in the same order, or a seed would not replay a run.
//
// The analyzer reports goroutines, channels, select, the wall clock and its timers, and unseeded randomness. It also
// reports each loop over a map, unless it can see that the iteration order has no effect (see checkMapRange). Either
// fix a finding, usually by sorting, or suppress it with a reason, on the same line or the line above:
//
//	//determinism:ignore each key is handled by itself
//
// Test files are not checked.
//
//	determinism.go  scope, entry point, ignore directives; start here
//	calls.go        clocks, randomness, map iterators, pure functions
//	maprange.go     loops over maps
//	effects.go      side effects of statements
//	expressions.go  side effects of expressions
package determinism

import (
	"go/ast"
	"go/token"
	"go/types"
	"strings"

	"golang.org/x/tools/go/analysis"
)

// DefaultScope is a comma-separated list of packages that must be deterministic. A "/..." suffix includes subpackages,
// and a "-" prefix excludes packages again. The excluded packages connect the agent to a real node, and turn the
// results of goroutines into events.
const DefaultScope = "towtank/agent/...,-towtank/agent/shell/...," +
	"towtank/datapath/...,-towtank/datapath/linux,-towtank/datapath/ovs,-towtank/datapath/ovsdb/database," +
	"-towtank/datapath/jsonrpc,-towtank/datapath/stream,-towtank/datapath/unixctl," +
	"towtank/sim/...,towtank/scenarios/judge/...,towtank/scenarios/runner/balancer,towtank/scenarios/runner/lbstream"

// Analyzer reports code that can make two runs with the same seed differ.
var Analyzer = &analysis.Analyzer{
	Name: "determinism",
	Doc:  "report goroutines, clocks, unseeded randomness and map order in code that must be deterministic",
	Run:  run,
}

var scope string

func init() {
	Analyzer.Flags.StringVar(&scope, "scope", DefaultScope,
		"comma list of packages to check; PATH/... means PATH and all below, -PATH not PATH")
}

// inScope reports whether the -scope flag selects the package path. The last matching entry wins.
func inScope(path string) bool {
	in := false
	for s := range strings.SplitSeq(scope, ",") {
		s, without := strings.CutPrefix(s, "-")
		if base, below := strings.CutSuffix(s, "/..."); path == base || (below && strings.HasPrefix(path, base+"/")) {
			in = !without
		}
	}
	return in
}

func run(pass *analysis.Pass) (any, error) {
	if !inScope(pass.Pkg.Path()) {
		return nil, nil
	}
	c := &checker{pass: pass, decls: declarations(pass), pure: make(map[*types.Func]bool)}
	for _, f := range pass.Files {
		if strings.HasSuffix(pass.Fset.Position(f.Package).Filename, "_test.go") {
			continue
		}
		c.checkFile(f)
	}
	return nil, nil
}

// checker holds the state of the analysis of one package.
type checker struct {
	pass  *analysis.Pass
	decls map[*types.Func]*ast.FuncDecl
	// pure caches the results of isPure. A function counts as pure while it is being analyzed, so that recursion
	// terminates.
	pure          map[*types.Func]bool
	ignoresByLine map[int]*ignoreDirective // the current file's directives, by the line they apply to
}

// ignoreDirective is a determinism:ignore comment, which suppresses the findings on one line.
type ignoreDirective struct {
	pos  token.Pos
	used bool
}

const ignorePrefix = "//determinism:ignore"

func declarations(pass *analysis.Pass) map[*types.Func]*ast.FuncDecl {
	m := make(map[*types.Func]*ast.FuncDecl)
	for _, f := range pass.Files {
		for _, d := range f.Decls {
			if fn, ok := d.(*ast.FuncDecl); ok && fn.Body != nil {
				if obj, ok := pass.TypesInfo.Defs[fn.Name].(*types.Func); ok {
					m[obj] = fn
				}
			}
		}
	}
	return m
}

// checkFile checks every node of f, and then reports the ignore directives that suppressed nothing.
func (c *checker) checkFile(f *ast.File) {
	c.readIgnores(f)
	var stack []ast.Node // the ancestors of the current node, outermost first
	ast.Inspect(f, func(n ast.Node) bool {
		if n == nil {
			stack = stack[:len(stack)-1]
			return true
		}
		c.checkNode(n, stack)
		stack = append(stack, n)
		return true
	})
	for _, i := range c.ignoresByLine {
		if !i.used {
			c.pass.Reportf(i.pos, "nothing to ignore here: remove the comment")
		}
	}
}

// readIgnores collects the ignore directives in f, and reports any that lack a reason. A directive at the end of a line
// applies to that line. A directive on its own line applies to the line after its comment block.
func (c *checker) readIgnores(f *ast.File) {
	c.ignoresByLine = make(map[int]*ignoreDirective)
	code := make(map[int]bool) // lines on which something other than a comment starts or ends
	ast.Inspect(f, func(n ast.Node) bool {
		switch n.(type) {
		case nil, *ast.Comment, *ast.CommentGroup:
			return false
		}
		code[c.line(n.Pos())], code[c.line(n.End())] = true, true
		return true
	})
	for _, g := range f.Comments {
		for _, cm := range g.List {
			reason, ok := strings.CutPrefix(cm.Text, ignorePrefix)
			if !ok {
				continue
			}
			// A second comment on the same line does not count as the reason.
			reason, _, _ = strings.Cut(reason, "//")
			if strings.TrimSpace(reason) == "" {
				c.pass.Reportf(cm.Pos(), "%s needs a reason: say why the order or the source does not matter",
					ignorePrefix)
			}
			line := c.line(cm.Pos())
			if !code[line] {
				line = c.line(g.End()) + 1
			}
			c.ignoresByLine[line] = &ignoreDirective{pos: cm.Pos()}
		}
	}
}

func (c *checker) line(p token.Pos) int { return c.pass.Fset.Position(p).Line }

// report reports a finding at pos, unless an ignore directive applies to its line.
func (c *checker) report(pos token.Pos, format string, args ...any) {
	if i := c.ignoresByLine[c.line(pos)]; i != nil {
		i.used = true
		return
	}
	c.pass.Reportf(pos, format, args...)
}

// checkNode reports a finding if syntax node n is a source of nondeterminism. The stack holds the node's ancestors.
func (c *checker) checkNode(n ast.Node, stack []ast.Node) {
	switch n := n.(type) {
	case *ast.GoStmt:
		c.report(n.Pos(), "go statement: the scheduler decides what happens first; post an event instead")
	case *ast.SelectStmt:
		c.report(n.Pos(), "select: picks among ready channels at random")
	case *ast.SendStmt:
		if !inSelect(stack) {
			c.report(n.Pos(), "channel send: waits for another goroutine")
		}
	case *ast.UnaryExpr:
		if n.Op == token.ARROW && !inSelect(stack) {
			c.report(n.Pos(), "channel receive: waits for another goroutine")
		}
	case *ast.ChanType:
		if len(stack) > 0 {
			if call, ok := stack[len(stack)-1].(*ast.CallExpr); ok && isBuiltin(c.pass.TypesInfo, call, "make") {
				c.report(n.Pos(), "channel made: only goroutines need one")
			}
		}
	case *ast.CallExpr:
		if isBuiltin(c.pass.TypesInfo, n, "close") {
			c.report(n.Pos(), "channel closed: only goroutines need one")
		}
	case *ast.Ident:
		c.checkUse(n, stack)
	case *ast.RangeStmt:
		switch t := c.pass.TypesInfo.TypeOf(n.X); {
		case coreIs[*types.Chan](t):
			c.report(n.Pos(), "range over a channel: waits for another goroutine")
		case coreIs[*types.Map](t):
			if l := c.checkMapRange(n, enclosingFunc(stack)); l != nil {
				c.report(n.Pos(), "range over a map may show its order: line %d %s; sort the keys first", c.line(l.pos),
					l.why)
			}
		}
	}
}

// inSelect reports whether a channel operation is a case of a select statement. The stack holds the operation's
// ancestors in the syntax tree. The analyzer reports such a select once, instead of reporting each case.
func inSelect(stack []ast.Node) bool {
	for i := len(stack) - 1; i >= 0; i-- {
		switch n := stack[i].(type) {
		case *ast.CommClause:
			if i+1 == len(stack) {
				return true
			}
			return n.Comm != nil && stack[i+1] == ast.Node(n.Comm)
		case *ast.BlockStmt, *ast.FuncLit:
			return false
		}
	}
	return false
}

// enclosingFunc returns the body of the innermost function in a stack of nested syntax nodes, or nil if there is none.
func enclosingFunc(stack []ast.Node) *ast.BlockStmt {
	for i := len(stack) - 1; i >= 0; i-- {
		switch n := stack[i].(type) {
		case *ast.FuncLit:
			return n.Body
		case *ast.FuncDecl:
			return n.Body
		}
	}
	return nil
}

// coreIs reports whether the underlying type of t is a T. For a type parameter, this must be true of every type that
// its constraint allows.
func coreIs[T types.Type](t types.Type) bool {
	if t == nil {
		return false
	}
	if p, ok := types.Unalias(t).(*types.TypeParam); ok {
		iface, ok := p.Constraint().Underlying().(*types.Interface)
		if !ok || iface.NumEmbeddeds() == 0 {
			return false
		}
		for i := range iface.NumEmbeddeds() {
			u, ok := iface.EmbeddedType(i).(*types.Union)
			if !ok {
				if !coreIs[T](iface.EmbeddedType(i)) {
					return false
				}
				continue
			}
			for j := range u.Len() {
				if !coreIs[T](u.Term(j).Type()) {
					return false
				}
			}
		}
		return true
	}
	_, ok := t.Underlying().(T)
	return ok
}
