// Package setmetadata implements Envoy's set_metadata filter, which writes
// fixed values to a request's dynamic metadata for use by filters, routes and
// logs.
//
// The filter is configured by
// envoy.extensions.filters.http.set_metadata.v3.Config. It supports metadata
// and the deprecated fields metadata_namespace and value. The proxy reports and
// ignores typed_value, because nothing reads typed metadata.
//
// If a namespace already has values, the new values are merged into it only if
// allow_overwrite is set. Otherwise the namespace is left unchanged and
// http.<prefix>.set_metadata.overwrite_denied is incremented.
package setmetadata

import (
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"

	setv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/set_metadata/v3"
)

// NewHTTPCompiler returns the filter's compiler. The filter registers its
// counter in stats.
func NewHTTPCompiler(stats *metrics.Stats) filter.ConfigCompiler[filter.HTTPFilter] {
	return filter.NewCompilerWithStatPrefix(
		func(base string, name filter.Named, c *setv3.Config) (filter.HTTPFilter, error) {
			f := &httpFilter{
				Named:                name,
				overwriteDeniedCount: stats.EnvoyCounter(base + "set_metadata.overwrite_denied"),
			}
			if c.GetValue() != nil { //nolint:staticcheck // deprecated but still in use
				f.entries = append(f.entries, &setv3.Metadata{
					MetadataNamespace: c.GetMetadataNamespace(),
					Value:             c.GetValue(),
					AllowOverwrite:    true,
				}) //nolint:staticcheck // deprecated but still in use
			}
			for i, m := range c.GetMetadata() {
				if m.GetTypedValue() != nil {
					f.ConfigWarningList = append(f.ConfigWarningList,
						fmt.Sprintf("metadata[%d].typed_value: typed metadata is not supported and is ignored", i))
					continue
				}
				f.entries = append(f.entries, m)
			}
			return f, nil
		})
}

type httpFilter struct {
	filter.Named
	filter.ConfigWarningList
	entries              []*setv3.Metadata
	overwriteDeniedCount *metrics.Counter
}

func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	for _, e := range f.entries {
		existing := x.Metadata.NamespaceAsStruct(e.GetMetadataNamespace())
		switch {
		case existing == nil:
			x.Metadata.Merge(e.GetMetadataNamespace(), e.GetValue())
		case e.GetAllowOverwrite():
			x.Metadata.Merge(e.GetMetadataNamespace(), mergeStructs(existing, e.GetValue()))
		default:
			f.overwriteDeniedCount.Inc()
		}
	}
	return filter.Continue
}

// mergeStructs returns the recursive merge of existing and update. Lists are
// concatenated, and for other conflicting fields the value in update wins.
func mergeStructs(existing, update *structpb.Struct) *structpb.Struct {
	out := &structpb.Struct{Fields: maps.Clone(existing.GetFields())}
	for name, v := range update.GetFields() {
		old := out.Fields[name]
		switch {
		case old.GetStructValue() != nil && v.GetStructValue() != nil:
			v = structpb.NewStructValue(mergeStructs(old.GetStructValue(), v.GetStructValue()))
		case old.GetListValue() != nil && v.GetListValue() != nil:
			v = structpb.NewListValue(&structpb.ListValue{
				Values: slices.Concat(old.GetListValue().GetValues(), v.GetListValue().GetValues()),
			})
		}
		out.Fields[name] = v
	}
	return out
}
