package main

import (
	"go/ast"
	"go/constant"
	"go/types"
	"slices"
	"strings"
	"sync"
)

var workingTree = sync.OnceValues(func() (*module, error) { return load(".") })

// compareSource compares the source of the release r with the working tree: HTTP routes, metrics, JSON keys and the Go
// API.
func compareSource(r release) ([]string, error) {
	dir, err := r.source()
	if err != nil {
		return nil, err
	}
	released, err := load(dir)
	if err != nil {
		return nil, err
	}
	current, err := workingTree()
	if err != nil {
		return nil, err
	}
	return append(compareModules(released, current), compareGoAPI(released, current)...), nil
}

func compareModules(released, current *module) []string {
	breaks := removedLines(released.routesAndMetrics(), current.routesAndMetrics())
	return append(breaks, compareJSON(released.jsonStructs(), current.jsonStructs())...)
}

// routesAndMetrics returns one line for each HTTP route, metric and metric label in the module. It searches the source
// for calls that declare them, such as HandleFunc and gauge. Scraping a running program would not work, because a
// scrape shows only the metrics that already have a value.
func (m *module) routesAndMetrics() []string {
	var routes, metrics []string
	m.inspect(func(_ *types.Package, n ast.Node) {
		call, ok := n.(*ast.CallExpr)
		if !ok || len(call.Args) < 2 {
			return
		}
		called := types.ExprString(call.Fun)
		name := m.constantString(call.Args[0])
		if name == "" {
			return
		}
		called = called[strings.LastIndex(called, ".")+1:]
		switch called {
		case "byKind": // declares a gauge with the label "kind"
			metrics = append(metrics, "gauge "+name, "label kind of gauge "+name)
		case "Handle", "HandleFunc":
			routes = append(routes, "route "+name)
		case "gauge", "counter", "histogram": // arguments: name, help, value, then pairs of label name and value
			metric := called + " " + name
			metrics = append(metrics, metric)
			for i := 3; i < len(call.Args); i += 2 {
				metrics = append(metrics, "label "+m.constantString(call.Args[i])+" of "+metric)
			}
		}
	})
	// Keep duplicate routes, because several servers may have the same route. A metric counts once, however many places
	// set it.
	slices.Sort(metrics)
	return append(routes, slices.Compact(metrics)...)
}

// constantString returns the value of e if it is a constant string expression, and "" otherwise.
func (m *module) constantString(e ast.Expr) string {
	if v := m.info.Types[e].Value; v != nil && v.Kind() == constant.String {
		return constant.StringVal(v)
	}
	return ""
}
