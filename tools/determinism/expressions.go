package determinism

import (
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"slices"
	"strings"
)

// checkExprStmt looks at a call whose result is not used.
func (r *region) checkExprStmt(s *ast.ExprStmt) *orderLeak {
	call, ok := ast.Unparen(s.X).(*ast.CallExpr)
	if !ok {
		return r.checkExpr(s.X)
	}
	info := r.c.pass.TypesInfo
	switch {
	case isBuiltin(info, call, "delete"):
		if o := r.object(call.Args[0]); r.isLocal(o) && r.fresh[o] {
			return r.checkExpr(call.Args[1])
		}
		class := "delete"
		if r.isLoopKey(call.Args[1]) {
			class = "own key"
		}
		path := types.ExprString(call.Args[0])
		return firstLeak(func() *orderLeak { return r.checkExpr(call.Args[1]) }, func() *orderLeak {
			return r.recordChange(s.Pos(), path, class, class == "delete" && !r.usesLocal(call.Args[1]))
		})
	case isBuiltin(info, call, "panic"):
		return r.checkExpr(call.Args[0])
	}
	return r.checkExpr(call)
}

// checkExpr looks at an expression: it may call only what changes nothing, and read nothing that the loop
// changes.
func (r *region) checkExpr(e ast.Expr) (found *orderLeak) {
	if e == nil {
		return nil
	}
	ast.Inspect(e, func(n ast.Node) bool {
		if found != nil {
			return false
		}
		switch n := n.(type) {
		case *ast.FuncLit:
			found = r.checkFuncLit(n)
			return false
		case *ast.CallExpr:
			found = r.checkCall(n)
			return false
		case *ast.UnaryExpr:
			if n.Op == token.ARROW {
				found = &orderLeak{n.Pos(), "receives from a channel"}
			}
		case *ast.KeyValueExpr:
			if id, ok := n.Key.(*ast.Ident); ok {
				if v, ok := r.c.pass.TypesInfo.ObjectOf(id).(*types.Var); ok && v.IsField() {
					found = r.checkExpr(n.Value)
					return false
				}
			}
		case *ast.IndexExpr:
			if r.isLoopKey(n.Index) && r.classByPath[types.ExprString(n.X)] != "delete" &&
				coreIs[*types.Map](r.c.pass.TypesInfo.TypeOf(n.X)) {
				return false // its own element: no other iteration changes it, or mapRange says so
			}
		case *ast.SelectorExpr, *ast.Ident:
			if path, ok := pathOf(n.(ast.Expr)); ok {
				found = r.checkRead(n.(ast.Expr), path)
				return false
			}
		}
		return true
	})
	return found
}

// pathOf returns x or x.f.g as text.
func pathOf(e ast.Expr) (string, bool) {
	switch e := ast.Unparen(e).(type) {
	case *ast.Ident:
		return e.Name, true
	case *ast.SelectorExpr:
		p, ok := pathOf(e.X)
		return p + "." + e.Sel.Name, ok
	}
	return "", false
}

// checkRead looks at the use of a variable's value.
func (r *region) checkRead(e ast.Expr, path string) *orderLeak {
	if v, ok := r.object(e).(*types.Var); ok && r.isLocal(v) && !isPointer(v.Type()) {
		return nil
	}
	for _, c := range r.changedPaths {
		if c == path || strings.HasPrefix(c, path+".") || strings.HasPrefix(path, c+".") {
			return &orderLeak{e.Pos(), fmt.Sprintf("reads %s, which the loop changes", path)}
		}
	}
	return nil
}

// checkFuncLit looks at a function that something pure may call, or not.
func (r *region) checkFuncLit(f *ast.FuncLit) *orderLeak {
	in := r.c.newRegion(f)
	in.changedPaths = r.changedPaths
	return in.checkStmts(f.Body, f.Body.List, true)
}

func (r *region) checkCall(call *ast.CallExpr) *orderLeak {
	info := r.c.pass.TypesInfo
	if l := r.checkCallee(call); l != nil {
		return l
	}
	for _, a := range call.Args {
		if l := r.checkExpr(a); l != nil {
			return l
		}
		if _, is := info.TypeOf(a).Underlying().(*types.Signature); is && !info.Types[a].IsNil() {
			if _, lit := ast.Unparen(a).(*ast.FuncLit); !lit {
				if f := namedFunc(info, a); f == nil || !r.c.isPure(f) {
					return &orderLeak{a.Pos(), "passes on " + types.ExprString(a) + ", which may change something"}
				}
			}
		}
	}
	return nil
}

// checkCallee looks at what a call calls.
func (r *region) checkCallee(call *ast.CallExpr) *orderLeak {
	info := r.c.pass.TypesInfo
	if tv := info.Types[call.Fun]; tv.IsType() || tv.IsBuiltin() {
		if isBuiltin(info, call, "copy", "clear", "close", "print", "println", "recover", "delete") &&
			!r.firstArgIsFresh(call) {
			return &orderLeak{call.Pos(), "calls " + types.ExprString(call.Fun)}
		}
		return nil
	}
	if lit, ok := ast.Unparen(call.Fun).(*ast.FuncLit); ok {
		return r.checkFuncLit(lit)
	}
	f := callee(info, call)
	if f == nil {
		return &orderLeak{call.Pos(), "calls " + types.ExprString(call.Fun) + ", a function value"}
	}
	sel, isMethod := ast.Unparen(call.Fun).(*ast.SelectorExpr)
	isMethod = isMethod && f.Signature().Recv() != nil
	if isMethod && r.isLocalValue(sel.X) && f.Pkg() != nil &&
		slices.Contains([]string{"strings", "bytes"}, f.Pkg().Path()) {
		return nil // a Builder or Buffer of the iteration's own
	}
	if !r.c.isPure(f) && !r.sortsFreshSlice(f, call) {
		return &orderLeak{call.Pos(), "calls " + types.ExprString(call.Fun) + ", which may change something"}
	}
	if isMethod {
		return r.checkExpr(sel.X)
	}
	return nil
}

// firstArgIsFresh and ownValue report whether only the iteration sees what is changed.
func (r *region) firstArgIsFresh(call *ast.CallExpr) bool {
	o := r.object(call.Args[0])
	return len(call.Args) > 0 && r.isLocal(o) && r.fresh[o]
}

func (r *region) isLocalValue(e ast.Expr) bool {
	v, ok := r.object(e).(*types.Var)
	return ok && r.isLocal(v) && !isPointer(v.Type())
}

// sortsFreshSlice reports whether a call sorts a slice that only the iteration sees.
func (r *region) sortsFreshSlice(f *types.Func, call *ast.CallExpr) bool {
	return len(call.Args) > 0 && r.c.sortsFirstArg(f) && r.firstArgIsFresh(call)
}

// namedFunc returns the function that an expression names.
func namedFunc(info *types.Info, e ast.Expr) *types.Func {
	return callee(info, &ast.CallExpr{Fun: e})
}
