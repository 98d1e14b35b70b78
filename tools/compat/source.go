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

// compareSource compares what can be read from the sources.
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
	breaks := compareModules(released, current)
	if !r.skipGoAPI {
		breaks = append(breaks, compareGoAPI(released, current)...)
	}
	return breaks, nil
}

func compareModules(released, current *module) []string {
	return append(removedLines(released.routesAndMetrics(), current.routesAndMetrics()), compareJSON(released.jsonStructs(), current.jsonStructs())...)
}

// routesAndMetrics returns the HTTP routes, and the metrics with their types and labels. They are found by the calls that make
// them: a scrape shows only those metrics for which something has happened.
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
		case "byKind": // makes a gauge of that name
			metrics = append(metrics, "gauge "+name, "label kind of gauge "+name)
		case "Handle", "HandleFunc":
			routes = append(routes, "route "+name)
		case "gauge", "counter", "histogram": // name, help, value, then names and values of labels
			metric := called + " " + name
			metrics = append(metrics, metric)
			for i := 3; i < len(call.Args); i += 2 {
				metrics = append(metrics, "label "+m.constantString(call.Args[i])+" of "+metric)
			}
		}
	})
	// Routes count each time, since several servers may have one; a metric is one wherever it is set.
	slices.Sort(metrics)
	return append(routes, slices.Compact(metrics)...)
}

// constantString returns the value of a constant string, "" of anything else.
func (m *module) constantString(e ast.Expr) string {
	if v := m.info.Types[e].Value; v != nil && v.Kind() == constant.String {
		return constant.StringVal(v)
	}
	return ""
}
