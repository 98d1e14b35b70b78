package determinism

import (
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"slices"
	"strings"
)

// checkMapRange returns the first place where the iteration order of the map loop s could affect the program. It
// returns nil if the body, apart from changing its own variables, only does the following:
//
//   - assigns to map elements at the loop key, or assigns the same value at any key,
//   - deletes from maps,
//   - accumulates with a commutative operation: += of integers, |=, &=, && and ||, min, max, counting,
//   - assigns the same value to a variable in every iteration,
//   - appends to a slice that the same function sorts afterwards,
//   - leaves the loop in only one way, with a value that does not depend on the iteration.
//
// The body must also read nothing that it changes, and call only pure functions. Aliasing is not detected.
func (c *checker) checkMapRange(s *ast.RangeStmt, enclosingBody *ast.BlockStmt) *orderLeak {
	if isBlank(s.Key) && isBlank(s.Value) {
		return nil // every iteration is the same
	}
	r := c.newRegion(s)
	r.loop = s
	r.enclosingBody = enclosingBody
	if l := r.checkRangeTargets(s); l != nil {
		return l
	}
	r.findChanged(s.Body)
	if l := r.checkStmts(s.Body, s.Body.List, false); l != nil {
		return l
	}
	return r.checkExits()
}

func isBlank(e ast.Expr) bool {
	id, ok := e.(*ast.Ident)
	return e == nil || (ok && id.Name == "_")
}

// findChanged fills r.changedPaths with the source text, such as "x.f", of each location outside the loop that the
// loop's body modifies.
func (r *region) findChanged(body *ast.BlockStmt) {
	add := func(e ast.Expr) {
		if p, _ := r.outerPath(e); p != "" && !slices.Contains(r.changedPaths, p) {
			r.changedPaths = append(r.changedPaths, p)
		}
	}
	ast.Inspect(body, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.AssignStmt:
			for _, l := range n.Lhs {
				add(l)
			}
		case *ast.IncDecStmt:
			add(n.X)
		case *ast.CallExpr:
			if isBuiltin(r.c.pass.TypesInfo, n, "delete", "clear") {
				if p := types.ExprString(n.Args[0]); !r.fresh[r.object(n.Args[0])] {
					r.changedPaths = append(r.changedPaths, p)
				}
			}
		}
		return true
	})
}

// checkExits checks whether leaving a loop over a map early, for example with break or return, could reveal the
// iteration order. It returns nil if the loop has no early exit, or in either of these cases:
//   - The loop changes nothing outside itself, and all its exit statements are identical.
//   - The loop has a single exit statement. Each outside change is in that statement's block, and does not depend on
//     the iteration.
func (r *region) checkExits() *orderLeak {
	if len(r.exits) == 0 {
		return nil
	}
	first := r.exits[0]
	for _, e := range r.exits[1:] {
		if e.text != first.text {
			return &orderLeak{e.pos, fmt.Sprintf("leaves the loop with %q, another line with %q", e.text, first.text)}
		}
	}
	for _, w := range r.changes {
		// A constant change in the block of the only exit happens exactly once.
		if len(r.exits) > 1 || w.block != first.block || !w.constant {
			return &orderLeak{w.pos, "changes something in a loop that ends early"}
		}
	}
	return nil
}

// recordChange records that the analyzed loop or function modifies a location outside itself. The string path is the
// location's source text, such as "x.f". The string class names the operation, such as "add" or "max". isConstant is
// true if the change does not depend on the iteration.
//
// It returns a non-nil result if the change could reveal a map's iteration order. That is always so in a function. In a
// loop, it is so if an operation of another class changes the same location.
func (r *region) recordChange(pos token.Pos, path, class string, isConstant bool) *orderLeak {
	if r.loop == nil {
		return &orderLeak{pos, "changes " + path}
	}
	if old, ok := r.classByPath[path]; ok && old != class {
		return &orderLeak{pos, fmt.Sprintf("changes %s in a second way", path)}
	}
	r.classByPath[path] = class
	r.changes = append(r.changes, change{pos, r.block, isConstant})
	return nil
}

// checkTarget checks whether an assignment to expression e could reveal map iteration order. The class is "set" for a
// plain assignment, or else names a commutative operation such as "add". The assigned value is rhs. That value is nil
// for ++ and --, and for an assignment from a multi-valued expression.
func (r *region) checkTarget(e ast.Expr, class string, rhs ast.Expr) *orderLeak {
	if l := r.checkIndexes(e); l != nil {
		return l
	}
	path, keyed := r.outerPath(e)
	if path == "" {
		return nil
	}
	if class != "set" {
		return r.recordChange(e.Pos(), path, class, false)
	}
	switch {
	case r.loop == nil:
		return &orderLeak{e.Pos(), "changes " + path}
	case rhs == nil:
		return &orderLeak{e.Pos(), fmt.Sprintf("assigns to %s what the last iteration found", path)}
	case keyed != nil && r.isLoopKey(keyed):
		return r.recordChange(e.Pos(), path, "own key", false)
	case !r.usesLocal(rhs):
		return r.recordChange(e.Pos(), path, "value "+types.ExprString(rhs), true)
	case keyed != nil:
		return &orderLeak{e.Pos(), fmt.Sprintf("assigns to %s under a key that another iteration may have too", path)}
	}
	return &orderLeak{e.Pos(), fmt.Sprintf("assigns to %s what depends on the iteration", path)}
}

// checkIndexes checks whether the index expressions and calls inside the assignment target e could reveal map iteration
// order.
func (r *region) checkIndexes(e ast.Expr) *orderLeak {
	switch e := ast.Unparen(e).(type) {
	case *ast.IndexExpr:
		return firstLeak(
			func() *orderLeak { return r.checkExpr(e.Index) },
			func() *orderLeak { return r.checkIndexes(e.X) })
	case *ast.SelectorExpr:
		return r.checkIndexes(e.X)
	case *ast.StarExpr:
		return r.checkIndexes(e.X)
	case *ast.CallExpr:
		return r.checkExpr(e)
	}
	return nil
}

// isLoopKey reports whether e is the loop's key variable, or a composite literal that contains it. Such an index is
// different in every iteration.
func (r *region) isLoopKey(e ast.Expr) bool {
	if r.loop == nil || r.loop.Key == nil {
		return false
	}
	key := r.object(r.loop.Key)
	switch e := ast.Unparen(e).(type) {
	case *ast.Ident:
		return key != nil && r.object(e) == key
	case *ast.CompositeLit:
		return slices.ContainsFunc(e.Elts, func(x ast.Expr) bool {
			if kv, ok := x.(*ast.KeyValueExpr); ok {
				x = kv.Value
			}
			return r.isLoopKey(x)
		})
	}
	return false
}

// commutingOps lists the assignment operators whose order does not matter for integers. Each operator maps to the name
// of a class, and operators of the same class commute with each other. For example, += and -= are both in the class
// "add".
var commutingOps = map[token.Token]string{
	token.ADD_ASSIGN: "add", token.SUB_ASSIGN: "add", token.OR_ASSIGN: "or", token.AND_ASSIGN: "and",
	token.AND_NOT_ASSIGN: "and", token.XOR_ASSIGN: "xor", token.MUL_ASSIGN: "multiply",
}

func (r *region) checkAssign(s *ast.AssignStmt) *orderLeak {
	if s.Tok != token.ASSIGN && s.Tok != token.DEFINE {
		class, ok := commutingOps[s.Tok]
		if p, _ := r.outerPath(s.Lhs[0]); p == "" {
			return firstLeak(
				func() *orderLeak { return r.checkIndexes(s.Lhs[0]) },
				func() *orderLeak { return r.checkExpr(s.Rhs[0]) })
		}
		if b, basic := r.c.pass.TypesInfo.TypeOf(s.Lhs[0]).Underlying().(*types.Basic); !ok || !basic ||
			b.Info()&types.IsInteger == 0 {
			return &orderLeak{s.Pos(), fmt.Sprintf("%s of %s depends on the order", s.Tok, types.ExprString(s.Lhs[0]))}
		}
		return firstLeak(func() *orderLeak { return r.checkExpr(s.Rhs[0]) },
			func() *orderLeak { return r.checkTarget(s.Lhs[0], class, s.Rhs[0]) })
	}
	if len(s.Lhs) != len(s.Rhs) {
		if l := r.checkExpr(s.Rhs[0]); l != nil {
			return l
		}
		for _, e := range s.Lhs {
			if l := r.checkTarget(e, "set", nil); l != nil {
				return l
			}
		}
		return nil
	}
	for i, e := range s.Lhs {
		if l := r.checkSingleAssign(e, s.Rhs[i]); l != nil {
			return l
		}
	}
	return nil
}

// checkSingleAssign checks whether the assignment lhs = rhs could reveal map iteration order. It allows accumulations
// such as x = max(x, y), and appending to a slice that is sorted later.
func (r *region) checkSingleAssign(lhs, rhs ast.Expr) *orderLeak {
	path, keyed := r.outerPath(lhs)
	if path != "" && keyed == nil && r.loop != nil {
		rest, class := r.matchAccumulation(path, rhs)
		for _, e := range rest {
			if l := r.checkExpr(e); l != nil {
				return l
			}
		}
		if class == "append" && !r.sortedLater(path) {
			why := fmt.Sprintf("appends to %s, which this function does not sort afterwards", path)
			return &orderLeak{lhs.Pos(), why}
		}
		if class != "" {
			return r.checkTarget(lhs, class, rhs)
		}
	}
	return firstLeak(
		func() *orderLeak { return r.checkExpr(rhs) },
		func() *orderLeak { return r.checkTarget(lhs, "set", rhs) })
}

// matchAccumulation reports how the right side of an assignment accumulates into a variable x. The path is the source
// text of x. These forms match:
//
//	append(x, …)   max(x, …)   min(x, …)   x && …   x || …
//
// It returns the operands other than x, and the name of the operation. The name is "" if no form matches.
func (r *region) matchAccumulation(path string, rhs ast.Expr) (rest []ast.Expr, class string) {
	same := func(e ast.Expr) bool { return types.ExprString(ast.Unparen(e)) == path }
	switch e := ast.Unparen(rhs).(type) {
	case *ast.CallExpr:
		for _, b := range []string{"append", "max", "min"} {
			if !isBuiltin(r.c.pass.TypesInfo, e, b) {
				continue
			}
			i := slices.IndexFunc(e.Args, same)
			if i < 0 || (b == "append" && i > 0) {
				return nil, ""
			}
			return slices.Delete(slices.Clone(e.Args), i, i+1), b
		}
	case *ast.BinaryExpr:
		if e.Op != token.LAND && e.Op != token.LOR {
			return nil, ""
		}
		if same(e.X) {
			return []ast.Expr{e.Y}, e.Op.String()
		}
		if same(e.Y) {
			return []ast.Expr{e.X}, e.Op.String()
		}
	}
	return nil, ""
}

// sortedLater reports whether the enclosing function sorts a slice after the loop. The path is the slice's source text,
// such as "x.f".
func (r *region) sortedLater(path string) bool {
	found := false
	ast.Inspect(r.enclosingBody, func(n ast.Node) bool {
		if call, ok := n.(*ast.CallExpr); ok && call.Pos() > r.loop.End() && len(call.Args) > 0 {
			found = found || (sameSlice(call.Args[0], path) && r.c.sortsFirstArg(callee(r.c.pass.TypesInfo, call)))
		}
		return !found
	})
	return found
}

func sameSlice(e ast.Expr, path string) bool {
	switch e := ast.Unparen(e).(type) {
	case *ast.SliceExpr:
		return sameSlice(e.X, path)
	case *ast.CallExpr: // a conversion, as in sort.Sort(byName(x))
		return len(e.Args) == 1 && sameSlice(e.Args[0], path)
	default:
		return types.ExprString(e) == path
	}
}

// sortsFirstArg reports whether f sorts its first argument. It recognises the standard sort functions,
// datapath.SortObjects, and functions of the analyzed package that pass their first parameter to such a function.
func (c *checker) sortsFirstArg(f *types.Func) bool {
	if f == nil || f.Pkg() == nil || f.Signature().Recv() != nil {
		return false
	}
	switch f.Pkg().Path() {
	case "slices":
		return strings.HasPrefix(f.Name(), "Sort") && !strings.HasPrefix(f.Name(), "Sorted")
	case "sort":
		return !strings.HasPrefix(f.Name(), "Search") && !strings.Contains(f.Name(), "IsSorted") &&
			!strings.HasSuffix(f.Name(), "AreSorted")
	case "towtank/datapath":
		if f.Name() == "SortObjects" { // sorts the objects by a separate slice of keys
			return true
		}
	}
	decl := c.decls[f]
	if decl == nil || len(decl.Type.Params.List) == 0 || len(decl.Type.Params.List[0].Names) == 0 {
		return false
	}
	first := decl.Type.Params.List[0].Names[0].Name
	return slices.ContainsFunc(decl.Body.List, func(s ast.Stmt) bool {
		e, ok := s.(*ast.ExprStmt)
		if !ok {
			return false
		}
		call, ok := e.X.(*ast.CallExpr)
		if !ok || len(call.Args) == 0 || !sameSlice(call.Args[0], first) {
			return false
		}
		g := callee(c.pass.TypesInfo, call)
		return g != f && c.sortsFirstArg(g)
	})
}
