package http

import (
	"bytes"
	"crypto/rand"
	"io/fs"
	"mime"
	nethttp "net/http"
	"path"
	"strings"
)

const noUI = `This forestall-server was built without the web UI.
To include it, install Node.js 26 or newer and run "make build" in the source directory.
The CLI, gRPC and the REST API work without it.
`

// page serves the UI's single page for every path below /ui/, so that deep links
// work. The page and its assets hold no cluster data and need no credentials.
func (h *Handler) page(w nethttp.ResponseWriter, _ *nethttp.Request) {
	index, err := h.uiFile("index.html")
	if err != nil {
		nethttp.Error(w, noUI, nethttp.StatusNotImplemented)
		return
	}
	nonce := rand.Text() // for the style elements that the component library creates
	w.Header().Set("Content-Security-Policy", "default-src 'none'; script-src 'self'; style-src 'self' 'nonce-"+nonce+
		"'; img-src 'self' data:; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'")
	w.Header().Set("Referrer-Policy", "same-origin")
	w.Header().Set("Cache-Control", "no-store")
	document(w, "text/html; charset=utf-8", bytes.ReplaceAll(index, []byte("STYLE_NONCE"), []byte(nonce)))
}

// asset serves a script, style sheet or image. Their names contain a content hash.
func (h *Handler) asset(w nethttp.ResponseWriter, r *nethttp.Request) {
	name := "assets/" + r.PathValue("name")
	body, err := h.uiFile(name + ".gz")
	if err == nil && strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
		w.Header().Set("Content-Encoding", "gzip")
	} else if body, err = h.uiFile(name); err != nil {
		nethttp.NotFound(w, r)
		return
	}
	w.Header().Set("Vary", "Accept-Encoding")
	w.Header().Set("Cache-Control", "public, max-age=31536000, immutable")
	document(w, mime.TypeByExtension(path.Ext(name)), body)
}

func (h *Handler) uiFile(name string) ([]byte, error) {
	if h.cfg.UI == nil {
		return nil, fs.ErrNotExist
	}
	return fs.ReadFile(h.cfg.UI, name)
}
