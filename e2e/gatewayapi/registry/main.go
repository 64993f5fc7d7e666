// Command registry is a substitute for the image registry in Istio's tests, which
// redirects to a public one. It serves one Wasm plugin, and requires the same
// password.
package main

import (
	_ "embed"
	"log"
	"net/http"
	"net/http/httptest"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

//go:generate wat2wasm header-injector.wat

//go:embed header-injector.wasm
var module []byte

func main() {
	images := registry.New()
	if err := publish(images); err != nil {
		log.Fatal(err)
	}
	mux := http.NewServeMux()
	mux.HandleFunc("/ready", func(http.ResponseWriter, *http.Request) {})
	// The ambient tests only map "latest" to the version that it already is.
	mux.HandleFunc("/admin/v1/tagmap", func(http.ResponseWriter, *http.Request) {})
	mux.HandleFunc("/v2/", func(w http.ResponseWriter, r *http.Request) {
		if user, password, _ := r.BasicAuth(); user != "user" || password != "passwd" {
			w.Header().Set("WWW-Authenticate", "Basic")
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		images.ServeHTTP(w, r)
	})
	server := &http.Server{Addr: ":1338", Handler: mux, ReadHeaderTimeout: time.Minute}
	log.Fatal(server.ListenAndServe())
}

// publish pushes the plugin's image to a registry.
func publish(images http.Handler) error {
	server := httptest.NewServer(images)
	defer server.Close()
	image, err := mutate.AppendLayers(mutate.MediaType(empty.Image, types.OCIManifestSchema1),
		static.NewLayer([]byte("{}"), "application/vnd.module.wasm.config.v1+json"),
		static.NewLayer(module, "application/vnd.module.wasm.content.layer.v1+wasm"))
	if err != nil {
		return err
	}
	// Istio's two tests use different repositories.
	for _, project := range []string{"testing", "istio-testing"} {
		ref, err := name.ParseReference(server.Listener.Addr().String() + "/" + project + "/wasm/header-injector:latest")
		if err != nil {
			return err
		}
		if err := remote.Write(ref, image); err != nil {
			return err
		}
	}
	return nil
}
