package main

import (
	"go/ast"
	"go/token"
	"strings"
)

const (
	sideEffectInHeader = "the header of an if or a switch may only declare variables or assign an error; " +
		"move this statement before it"
	tooManyValues = "an assignment may have at most two values; use one statement for each"
)

// finding is a statement that breaks a rule.
type finding struct {
	pos     token.Pos
	message string
}

// check returns the style violations in a Go file, in the order of their positions.
func check(file *ast.File) (findings []finding) {
	for node := range ast.Preorder(file) {
		if header := headerOf(node); header != nil && !isAllowedInHeader(header) {
			findings = append(findings, finding{header.Pos(), sideEffectInHeader})
		}
		if assignment, ok := node.(*ast.AssignStmt); ok && len(assignment.Rhs) > 2 {
			findings = append(findings, finding{assignment.Pos(), tooManyValues})
		}
	}
	return findings
}

// headerOf returns the statement that precedes the condition of an if or a switch, or nil.
func headerOf(node ast.Node) ast.Stmt {
	switch node := node.(type) {
	case *ast.IfStmt:
		return node.Init
	case *ast.SwitchStmt:
		return node.Init
	case *ast.TypeSwitchStmt:
		return node.Init
	}
	return nil
}

func isAllowedInHeader(statement ast.Stmt) bool {
	assignment, ok := statement.(*ast.AssignStmt)
	if !ok {
		return false
	}
	if assignment.Tok == token.DEFINE {
		return true
	}
	last, ok := assignment.Lhs[len(assignment.Lhs)-1].(*ast.Ident)
	endsWithError := ok && (last.Name == "err" || strings.HasSuffix(last.Name, "Err"))
	return endsWithError && len(assignment.Rhs) == 1
}
