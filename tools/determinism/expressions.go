package determinism

import (
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"slices"
	"strings"
)

// checkExprStmt checks whether an expression statement, usually a call, could reveal map iteration order. If the
// statement deletes from a map that is visible outside the analyzed code, the method records that change.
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

// checkExpr returns the first place in expression e where map iteration order could affect the program, or nil.
// Examples are a call that may have side effects, and a read of something that the loop over the map changes.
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
				// Only this iteration can change the element at the loop key. Other writes are reported separately.
				return false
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

// pathOf returns the text of e, and reports whether e is an identifier or a chain of selectors, such as x.f.g.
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

// checkRead returns a non-nil result if expression e may read something that another iteration of the loop over a map
// has changed. Such a read could reveal the iteration order. The string path is the source text of e, such as "x.f".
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

// checkFuncLit returns the first place where function literal f has a side effect, or reads something that the loop
// over a map changes. It returns nil if there is no such place. Even a literal that is only passed as an argument needs
// this check, because the receiving function may call it.
func (r *region) checkFuncLit(f *ast.FuncLit) *orderLeak {
	in := r.c.newRegion(f)
	in.changedPaths = r.changedPaths
	return in.checkStmts(f.Body, f.Body.List, true)
}

// checkCall returns the first place where a call could reveal a map's iteration order, or nil. It checks the called
// function with checkCallee, and each argument with checkExpr. It also rejects an argument that is a function with
// possible side effects.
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

// checkCallee returns a non-nil result if the called function may have side effects outside the analyzed loop or
// function. Such effects could reveal a map's iteration order. For a method call, it also applies checkExpr to the
// receiver.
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
		return nil // a Builder or Buffer that is local to the region
	}
	if !r.c.isPure(f) && !r.sortsFreshSlice(f, call) {
		return &orderLeak{call.Pos(), "calls " + types.ExprString(call.Fun) + ", which may change something"}
	}
	if isMethod {
		return r.checkExpr(sel.X)
	}
	return nil
}

// firstArgIsFresh reports whether the call's first argument is a local variable whose values were all allocated inside
// the analyzed loop or function. Changes to such an argument are invisible outside.
func (r *region) firstArgIsFresh(call *ast.CallExpr) bool {
	o := r.object(call.Args[0])
	return len(call.Args) > 0 && r.isLocal(o) && r.fresh[o]
}

// isLocalValue reports whether expression e is a non-pointer variable that is declared inside the analyzed loop or
// function.
func (r *region) isLocalValue(e ast.Expr) bool {
	v, ok := r.object(e).(*types.Var)
	return ok && r.isLocal(v) && !isPointer(v.Type())
}

// sortsFreshSlice reports whether the call sorts a slice that is visible only inside the analyzed loop or function. The
// parameter f is the called function.
func (r *region) sortsFreshSlice(f *types.Func, call *ast.CallExpr) bool {
	return len(call.Args) > 0 && r.c.sortsFirstArg(f) && r.firstArgIsFresh(call)
}

// namedFunc returns the declared function or method to which e refers, or nil.
func namedFunc(info *types.Info, e ast.Expr) *types.Func {
	return callee(info, &ast.CallExpr{Fun: e})
}
