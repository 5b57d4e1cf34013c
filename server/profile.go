package server

import (
	"net/http"
	"runtime"
	"runtime/pprof"
	"strconv"
	"time"
)

// withProfiles adds the CPU and heap profiles for `go tool pprof` to the loopback metrics
// listener. It avoids net/http/pprof, which also exposes the command line.
func withProfiles(metrics http.Handler) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/", metrics)
	mux.HandleFunc("GET /debug/pprof/heap", func(w http.ResponseWriter, r *http.Request) {
		if r.FormValue("gc") == "1" {
			runtime.GC()
		}
		_ = pprof.WriteHeapProfile(w) // fails only if the client has disconnected
	})
	mux.HandleFunc("GET /debug/pprof/profile", func(w http.ResponseWriter, r *http.Request) {
		seconds, err := strconv.Atoi(r.FormValue("seconds"))
		if err != nil || seconds < 1 || seconds > 25 {
			http.Error(w, "seconds: use 1 to 25", http.StatusBadRequest)
			return
		}
		if err := pprof.StartCPUProfile(w); err != nil {
			http.Error(w, err.Error(), http.StatusConflict)
			return
		}
		defer pprof.StopCPUProfile()
		select {
		case <-r.Context().Done():
		case <-time.After(time.Duration(seconds) * time.Second):
		}
	})
	return mux
}
