package config

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"

	wasmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/wasm/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

// filterExtensions lists the extensions among the HTTP filters of a connection
// manager. It is immutable once the manager is compiled.
type filterExtensions struct {
	list []filterExtension
	// incomplete is true if one of them may need its previous version.
	incomplete bool
}

type filterExtension struct {
	id     extensionID
	newest []byte // its serialized configuration, unless that comes from ECDS
	fallback
}

// An extensionID holds the names of an extension. They need not be unique.
type extensionID struct {
	filter string
	plugin string // config.name of a Wasm filter
}

// A fallback says what happens if the next version of an extension cannot run.
type fallback struct {
	version *filterVersion // runs instead; nil if there is no usable version
	// mustRun overrides FAIL_OPEN. It is set if the extension may be the edit of
	// one that was running, because skipping it could remove a guard.
	mustRun bool
}

func (c *chainCompiler) extensionID(f *hcmv3.HttpFilter) extensionID {
	e, _ := c.unpack(f.GetTypedConfig()) //nolint:errcheck // compileHTTPFilter reports the error
	plugin, _ := e.Message.(*wasmv3.Wasm)
	return extensionID{filter: f.GetName(), plugin: plugin.GetConfig().GetName()}
}

// compileFilterOrFallback compiles the HTTP filter f, and records the version
// that it runs for the next update. The returned version is never nil.
func (c *chainCompiler) compileFilterOrFallback(
	f *hcmv3.HttpFilter, previous fallback, h *compiled.HTTPManager,
) (*filterVersion, error) {
	all := cmp.Or(c.chainBeingBuilt.filterExtensions, &filterExtensions{})
	if slices.ContainsFunc(all.list, func(x filterExtension) bool { return x.version == previous.version }) {
		previous.version = nil // it already runs in place of another filter
	}
	x := filterExtension{id: c.extensionID(f), newest: f.GetTypedConfig().GetValue()}
	v := &filterVersion{}
	packed, err := c.resolveFilterConfig(f.GetName(), f.GetTypedConfig(), f.GetConfigDiscovery())
	switch {
	case err != nil: // the extension config may still arrive
		x.version = previous.version
	case f.GetConfigDiscovery() != nil:
		v, err = c.compileDiscoveredFilter(f, packed, previous.version, h)
	default:
		v, err = c.compileFilterVersion(f, packed, previous.version, h)
		if !isExtensionType(v.decoded.TypeName) && !strings.HasSuffix(v.decoded.TypeName, ".ExtensionWithMatcher") {
			return v, err
		}
		all.incomplete = all.incomplete || c.extensionErr != nil
	}
	if err == nil && previous.mustRun && v.extensionErr != nil {
		err = fmt.Errorf("%w; FAIL_OPEN does not apply, because the plugin may replace a running extension",
			v.extensionErr)
	}
	if err == nil && !v.loading {
		x.version = v
	}
	if err != nil || !v.running() {
		x.mustRun = previous.mustRun
		all.incomplete = true
	}
	all.list = append(all.list, x)
	c.chainBeingBuilt.filterExtensions = all
	return v, err
}

// findFallbacks pairs the filters in fs with the extensions of the chain's
// previous version.
//
// Filters with an unchanged configuration are recognized by it. The others are
// paired by their filter and plugin names, and then by the filter name alone.
// Filters with equal names are paired in order, unless their number has changed,
// because it is then unknown which of them is new.
func (c *chainCompiler) findFallbacks(fs []*hcmv3.HttpFilter) map[*hcmv3.HttpFilter]fallback {
	if c.previous.filterExtensions == nil {
		return nil
	}
	fallbacks := map[*hcmv3.HttpFilter]fallback{}
	old := slices.Clone(c.previous.filterExtensions.list)
	var edited []*hcmv3.HttpFilter
	for _, f := range fs {
		i := slices.IndexFunc(old, func(x filterExtension) bool {
			return x.id.filter == f.GetName() && bytes.Equal(x.newest, f.GetTypedConfig().GetValue())
		})
		if i < 0 {
			edited = append(edited, f)
			continue
		}
		fallbacks[f] = old[i].fallback
		old = slices.Delete(old, i, i+1)
	}
	pairInOrder := func(same func(a, b extensionID) bool) {
		for _, f := range slices.Clone(edited) {
			id := c.extensionID(f)
			isOld := func(x filterExtension) bool { return same(x.id, id) }
			isNew := func(g *hcmv3.HttpFilter) bool { return same(c.extensionID(g), id) }
			if countFunc(old, isOld) != countFunc(edited, isNew) {
				continue
			}
			i := slices.IndexFunc(old, isOld)
			fallbacks[f] = old[i].fallback
			old = slices.Delete(old, i, i+1)
			edited = slices.DeleteFunc(edited, func(g *hcmv3.HttpFilter) bool { return g == f })
		}
	}
	pairInOrder(func(a, b extensionID) bool { return a == b })
	pairInOrder(func(a, b extensionID) bool { return a.filter == b.filter })

	// Any remaining filter may be the edit of a remaining extension. If there is
	// only one such extension, the first filter that cannot run keeps it.
	old = slices.DeleteFunc(old, func(x filterExtension) bool { return !x.version.running() && !x.mustRun })
	for _, f := range edited {
		if len(old) == 0 || f.GetConfigDiscovery() != nil { // ECDS names are unique
			continue
		}
		guess := fallback{mustRun: true}
		if len(old) == 1 && old[0].id == c.extensionID(f) {
			guess.version = old[0].version
		}
		fallbacks[f] = guess
	}
	return fallbacks
}

func countFunc[T any](list []T, match func(T) bool) int {
	n := 0
	for _, x := range list {
		if match(x) {
			n++
		}
	}
	return n
}
