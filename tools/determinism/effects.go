package determinism

import (
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"slices"
	"strings"
)

// orderLeak is a position at which the iteration order of a map could affect the program, with an explanation.
type orderLeak struct {
	pos token.Pos
	why string
}

// region is a piece of code whose side effects are being analyzed: a loop over a map, or a function. The code may
// freely change the variables that it declares; only changes to outside state matter. Each check method of region
// returns the first place where map iteration order could affect the program, or nil.
type region struct {
	c             *checker
	node          ast.Node
	loop          *ast.RangeStmt // nil if the region is a function, which must change nothing outside
	enclosingBody *ast.BlockStmt // the function around the loop, which may sort a slice afterwards
	// fresh is true for the local variables that hold only values allocated in the region; see findFresh.
	fresh map[types.Object]bool
	// changedPaths are the outside paths (x, x.f) that the loop changes. Reading one would reveal which iterations ran
	// earlier.
	changedPaths []string
	// classByPath has the class of the changes to each path, such as "add" or "max". Changes of different classes do
	// not commute.
	classByPath map[string]string
	block       ast.Node // the innermost statement list that is being checked
	changes     []change
	exits       []exit
}

// A change is one modification of state outside the region. An exit is a statement that leaves the loop early.
type (
	change struct {
		pos      token.Pos
		block    ast.Node
		constant bool
	}
	exit struct {
		pos   token.Pos
		block ast.Node
		text  string
	}
)

// isPure reports whether function f has no side effects that its caller can observe. A function from another package is
// pure only if knownPure accepts it.
func (c *checker) isPure(f *types.Func) bool {
	if knownPure(f) {
		return true
	}
	decl := c.decls[f]
	if decl == nil {
		return false
	}
	if p, ok := c.pure[f]; ok {
		return p
	}
	c.pure[f] = true // assumed during recursive calls
	r := c.newRegion(decl)
	p := r.checkStmts(decl.Body, decl.Body.List, true) == nil
	c.pure[f] = p
	return p
}

func (c *checker) newRegion(n ast.Node) *region {
	r := &region{c: c, node: n, classByPath: make(map[string]string), fresh: make(map[types.Object]bool)}
	r.findFresh()
	return r
}

// isLocal reports whether object o is declared inside the analyzed loop or function.
func (r *region) isLocal(o types.Object) bool {
	return o != nil && r.node.Pos() <= o.Pos() && o.Pos() < r.node.End()
}

// object returns the object that e refers to if e is an identifier, and nil otherwise.
func (r *region) object(e ast.Expr) types.Object {
	if id, ok := ast.Unparen(e).(*ast.Ident); ok {
		return r.c.pass.TypesInfo.ObjectOf(id)
	}
	return nil
}

// findFresh fills the map r.fresh. A local variable is fresh if every value assigned to it was allocated inside the
// analyzed loop or function. Changes to the elements of such a variable are invisible outside.
func (r *region) findFresh() {
	set := func(lhs, rhs ast.Expr) {
		o := r.object(lhs)
		if !r.isLocal(o) {
			return
		}
		is := rhs == nil || r.isFresh(rhs, o)
		if old, seen := r.fresh[o]; seen {
			is = is && old
		}
		r.fresh[o] = is
	}
	notFresh := ast.NewIdent("_")
	ast.Inspect(r.node, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.AssignStmt:
			for i, l := range n.Lhs {
				if len(n.Rhs) == len(n.Lhs) {
					set(l, n.Rhs[i])
				} else {
					set(l, notFresh)
				}
			}
		case *ast.ValueSpec:
			for i, name := range n.Names {
				switch {
				case len(n.Values) == 0:
					set(name, nil)
				case len(n.Values) == len(n.Names):
					set(name, n.Values[i])
				default:
					set(name, notFresh)
				}
			}
		}
		return true
	})
}

// isFresh reports whether the right side e of an assignment shares no memory with other variables. The assignment is to
// the variable target. The result is true if e is nil, is newly allocated, or is derived from target itself, as in
// append(target, x).
func (r *region) isFresh(e ast.Expr, target types.Object) bool {
	info := r.c.pass.TypesInfo
	switch e := ast.Unparen(e).(type) {
	case *ast.CompositeLit:
		return true
	case *ast.UnaryExpr:
		_, lit := ast.Unparen(e.X).(*ast.CompositeLit)
		return e.Op == token.AND && lit
	case *ast.Ident:
		return info.Types[e].IsNil() || r.object(e) == target
	case *ast.SliceExpr:
		return r.isFresh(e.X, target)
	case *ast.CallExpr:
		if isBuiltin(info, e, "make", "new") {
			return true
		}
		if isBuiltin(info, e, "append") {
			return r.isFresh(e.Args[0], target)
		}
		if f := callee(info, e); f != nil && f.Pkg() != nil {
			switch f.Pkg().Path() {
			case "slices":
				return slices.Contains([]string{"Clone", "Collect", "Sorted", "SortedFunc", "Concat"}, f.Name())
			case "maps":
				return slices.Contains([]string{"Clone", "Collect"}, f.Name())
			}
		}
	}
	return false
}

// outerPath returns the source text, such as "x.f", of the location that an assignment to expression e modifies. It
// returns "" if the location is local to the analyzed loop or function. For an element such as m[k], it returns the
// container's text "m", and the index expression k.
func (r *region) outerPath(e ast.Expr) (path string, index ast.Expr) {
	info := r.c.pass.TypesInfo
	e = ast.Unparen(e)
	own := func(x ast.Expr) bool { o := r.object(x); return r.isLocal(o) && r.fresh[o] }
	switch e := e.(type) {
	case *ast.Ident:
		if o := r.object(e); e.Name == "_" || r.isLocal(o) {
			return "", nil
		}
	case *ast.SelectorExpr:
		if own(e.X) {
			return "", nil
		}
		if sel := info.Selections[e]; sel != nil && !sel.Indirect() && !isPointer(info.TypeOf(e.X)) {
			if p, _ := r.outerPath(e.X); p == "" {
				return "", nil
			}
		}
	case *ast.IndexExpr:
		if own(e.X) {
			return "", nil
		}
		if coreIs[*types.Array](info.TypeOf(e.X)) {
			if p, _ := r.outerPath(e.X); p == "" {
				return "", nil
			}
		}
		return types.ExprString(e.X), e.Index
	case *ast.StarExpr:
		if own(e.X) {
			return "", nil
		}
	}
	return types.ExprString(e), nil
}

func isPointer(t types.Type) bool {
	_, ok := t.Underlying().(*types.Pointer)
	return ok
}

// checkStmts returns the first of the given statements through which map iteration order could affect the program, or
// nil. The block is the syntax node that contains the statements. breakIsLocal is true if an unlabelled break among
// them would not leave the loop over the map.
func (r *region) checkStmts(block ast.Node, list []ast.Stmt, breakIsLocal bool) *orderLeak {
	outer := r.block
	r.block = block
	defer func() { r.block = outer }()
	for _, s := range list {
		if l := r.checkStmt(s, breakIsLocal); l != nil {
			return l
		}
	}
	return nil
}

func (r *region) checkStmt(s ast.Stmt, breakIsLocal bool) *orderLeak {
	switch s := s.(type) {
	case nil, *ast.EmptyStmt:
		return nil
	case *ast.BlockStmt:
		return r.checkStmts(s, s.List, breakIsLocal)
	case *ast.DeclStmt:
		return r.checkDecl(s)
	case *ast.AssignStmt:
		return r.checkAssign(s)
	case *ast.IncDecStmt:
		return r.checkTarget(s.X, "add", nil)
	case *ast.ExprStmt:
		return r.checkExprStmt(s)
	case *ast.IfStmt:
		return r.checkIf(s, breakIsLocal)
	case *ast.ForStmt:
		return firstLeak(
			func() *orderLeak { return r.checkStmt(s.Init, true) },
			func() *orderLeak { return r.checkExpr(s.Cond) },
			func() *orderLeak { return r.checkStmt(s.Post, true) },
			func() *orderLeak { return r.checkStmt(s.Body, true) })
	case *ast.RangeStmt:
		return firstLeak(
			func() *orderLeak { return r.checkExpr(s.X) },
			func() *orderLeak { return r.checkRangeTargets(s) },
			func() *orderLeak { return r.checkRangeFunc(s) },
			func() *orderLeak { return r.checkStmt(s.Body, true) })
	case *ast.SwitchStmt:
		return firstLeak(
			func() *orderLeak { return r.checkStmt(s.Init, true) },
			func() *orderLeak { return r.checkExpr(s.Tag) },
			func() *orderLeak { return r.checkCases(s.Body) })
	case *ast.TypeSwitchStmt:
		return firstLeak(
			func() *orderLeak { return r.checkStmt(s.Init, true) },
			func() *orderLeak { return r.checkTypeAssert(s.Assign) },
			func() *orderLeak { return r.checkCases(s.Body) })
	case *ast.LabeledStmt:
		return r.checkStmt(s.Stmt, breakIsLocal)
	case *ast.BranchStmt:
		return r.checkBranch(s, breakIsLocal)
	case *ast.ReturnStmt:
		return r.checkReturn(s)
	}
	return &orderLeak{s.Pos(), "does what cannot be followed (defer, go, select or a channel)"}
}

// checkTypeAssert checks the expression x in a type switch header, v := x.(type), for effects of map iteration order.
// The variable v needs no check, because it is local to each clause.
func (r *region) checkTypeAssert(s ast.Stmt) *orderLeak {
	switch s := s.(type) {
	case *ast.AssignStmt:
		return r.checkExpr(s.Rhs[0])
	case *ast.ExprStmt:
		return r.checkExpr(s.X)
	}
	return nil
}

// firstLeak calls the given check functions in order, and returns the first non-nil result.
func firstLeak(steps ...func() *orderLeak) *orderLeak {
	for _, f := range steps {
		if l := f(); l != nil {
			return l
		}
	}
	return nil
}

func (r *region) checkCases(b *ast.BlockStmt) *orderLeak {
	for _, s := range b.List {
		c := s.(*ast.CaseClause)
		for _, e := range c.List {
			if l := r.checkExpr(e); l != nil {
				return l
			}
		}
		if l := r.checkStmts(c, c.Body, true); l != nil {
			return l
		}
	}
	return nil
}

func (r *region) checkDecl(s *ast.DeclStmt) *orderLeak {
	for _, spec := range s.Decl.(*ast.GenDecl).Specs {
		if v, ok := spec.(*ast.ValueSpec); ok {
			for _, e := range v.Values {
				if l := r.checkExpr(e); l != nil {
					return l
				}
			}
		}
	}
	return nil
}

func (r *region) checkIf(s *ast.IfStmt, breakIsLocal bool) *orderLeak {
	if l := r.checkStmt(s.Init, true); l != nil {
		return l
	}
	if class, path := r.matchMinMax(s); class != "" {
		return r.recordChange(s.Pos(), path, class, false)
	}
	return firstLeak(
		func() *orderLeak { return r.checkExpr(s.Cond) },
		func() *orderLeak { return r.checkStmt(s.Body, breakIsLocal) },
		func() *orderLeak { return r.checkStmt(s.Else, breakIsLocal) })
}

// matchMinMax recognises a statement such as if x < e { x = e }, which computes a maximum or minimum regardless of the
// iteration order. It returns "max" or "min" and the path of x, or empty strings if s has another form.
func (r *region) matchMinMax(s *ast.IfStmt) (class, path string) {
	cond, ok := ast.Unparen(s.Cond).(*ast.BinaryExpr)
	if !ok || s.Else != nil || len(s.Body.List) != 1 ||
		!slices.Contains([]token.Token{token.LSS, token.LEQ, token.GTR, token.GEQ}, cond.Op) {
		return "", ""
	}
	a, ok := s.Body.List[0].(*ast.AssignStmt)
	if !ok || a.Tok != token.ASSIGN || len(a.Lhs) != 1 {
		return "", ""
	}
	x := types.ExprString(a.Lhs[0])
	e := types.ExprString(a.Rhs[0])
	left := types.ExprString(cond.X)
	right := types.ExprString(cond.Y)
	less := cond.Op == token.LSS || cond.Op == token.LEQ
	if left == e && right == x {
		left, right = right, left
		less = !less
	}
	path, keyed := r.outerPath(a.Lhs[0])
	if left != x || right != e || path == "" || keyed != nil || r.checkExpr(a.Rhs[0]) != nil {
		return "", ""
	}
	if less {
		return "max", path
	}
	return "min", path
}

// checkRangeTargets checks whether range statement s assigns its key or value to a variable outside the analyzed loop
// or function. Such a variable would keep the value of the last iteration, and so could reveal a map's iteration order.
// The result is the position of that assignment, or nil.
func (r *region) checkRangeTargets(s *ast.RangeStmt) *orderLeak {
	if s.Tok != token.ASSIGN {
		return nil
	}
	for _, e := range []ast.Expr{s.Key, s.Value} {
		if e != nil {
			if p, _ := r.outerPath(e); p != "" {
				return &orderLeak{e.Pos(), fmt.Sprintf("leaves its last value in %s", p)}
			}
		}
	}
	return nil
}

// checkRangeFunc returns a non-nil result if statement s ranges over a function value. The analyzer cannot see whether
// that function has side effects, which could reveal a map's iteration order. An iterator that comes directly from a
// call is accepted.
func (r *region) checkRangeFunc(s *ast.RangeStmt) *orderLeak {
	if _, ok := r.c.pass.TypesInfo.TypeOf(s.X).Underlying().(*types.Signature); ok {
		if _, call := ast.Unparen(s.X).(*ast.CallExpr); !call { // a pure call returns a pure iterator
			return &orderLeak{s.Pos(), "ranges over " + types.ExprString(s.X) + ", a function value"}
		}
	}
	return nil
}

// checkBranch adds the break, continue or goto statement s to r.exits if it can leave the loop over the map. It always
// returns nil.
func (r *region) checkBranch(s *ast.BranchStmt, breakIsLocal bool) *orderLeak {
	switch {
	case r.loop == nil || s.Tok == token.FALLTHROUGH:
		return nil
	case s.Tok == token.GOTO || (s.Label != nil && !r.isLocal(r.c.pass.TypesInfo.ObjectOf(s.Label))):
		r.exits = append(r.exits, exit{s.Pos(), r.block, s.Tok.String() + " " + s.Label.Name})
	case s.Tok == token.BREAK && s.Label == nil && !breakIsLocal:
		r.exits = append(r.exits, exit{s.Pos(), r.block, "break"})
	}
	return nil
}

// checkReturn checks whether return statement s could reveal a map's iteration order. It applies checkExpr to each
// returned value. In a loop over a map, it also rejects a value that uses a variable declared by the loop. If it finds
// nothing, it adds the statement to r.exits and returns nil.
func (r *region) checkReturn(s *ast.ReturnStmt) *orderLeak {
	var text []string
	for _, e := range s.Results {
		if l := r.checkExpr(e); l != nil {
			return l
		}
		if r.loop != nil && r.usesLocal(e) {
			return &orderLeak{s.Pos(), "returns what the iteration that came first found"}
		}
		text = append(text, types.ExprString(e))
	}
	r.exits = append(r.exits, exit{s.Pos(), r.block, "return " + strings.Join(text, ",")})
	return nil
}

// usesLocal reports whether expression e refers to a variable that is declared inside the analyzed loop or function.
// The loop's key and value variables count too.
func (r *region) usesLocal(e ast.Expr) bool {
	found := false
	ast.Inspect(e, func(n ast.Node) bool {
		if id, ok := n.(*ast.Ident); ok {
			v, isVar := r.c.pass.TypesInfo.ObjectOf(id).(*types.Var)
			found = found || (isVar && !v.IsField() && r.isLocal(v))
		}
		return !found
	})
	return found
}
