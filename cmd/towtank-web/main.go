//go:build js

// Command towtank-web is the simulator, compiled to WebAssembly for a browser. A web worker loads it and calls the
// global function towtank(request). Requests and responses are JSON strings.
package main

import (
	"context"
	"runtime/debug"
	"syscall/js"

	"towtank/internal/view/session"
)

func main() {
	// Collect garbage less often: a browser has enough memory, and the collector shares one thread with the simulation.
	debug.SetGCPercent(600)
	var s session.Session
	js.Global().Set("towtank", js.FuncOf(func(_ js.Value, args []js.Value) any {
		return string(s.JSON(context.Background(), []byte(args[0].String())))
	}))
	js.Global().Call("towtankReady")
	select {}
}
