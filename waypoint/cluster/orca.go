package cluster

import (
	"encoding/base64"
	"fmt"
	"math"
	"strconv"
	"strings"

	orcav3 "github.com/cncf/xds/go/xds/data/orca/v3"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
)

// The headers or trailers in which an endpoint reports its load (ORCA). gRPC
// servers send the binary one.
const (
	orcaBinaryHeader = "endpoint-load-metrics-bin"
	orcaHeader       = "endpoint-load-metrics" // the value starts with TEXT, JSON or BIN
)

// parseLoadReport parses the ORCA load report in the response headers or
// trailers f. It returns nil if there is none. As in Envoy, any error makes the
// whole report invalid.
func parseLoadReport(f *header.Fields) (*orcav3.OrcaLoadReport, error) {
	r := &orcav3.OrcaLoadReport{}
	if v, ok := f.Get(orcaBinaryHeader); ok {
		return r, parseBinaryLoadReport(r, v)
	}
	v, ok := f.Get(orcaHeader)
	if !ok {
		return nil, nil //nolint:nilnil // a missing report is not an error
	}
	form, text, _ := strings.Cut(v, " ")
	switch form {
	case "TEXT":
		return r, parseTextLoadReport(r, text)
	case "JSON":
		return r, protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal([]byte(text), r)
	case "BIN":
		return r, parseBinaryLoadReport(r, text)
	}
	return r, fmt.Errorf("%s: format must be TEXT, JSON or BIN", orcaHeader)
}

func parseBinaryLoadReport(r *orcav3.OrcaLoadReport, text string) error {
	// gRPC omits the padding.
	raw, err := base64.RawStdEncoding.DecodeString(strings.TrimRight(text, "="))
	if err != nil {
		return err
	}
	return proto.Unmarshal(raw, r)
}

// parseTextLoadReport parses a comma-separated list of name=value or name:value
// pairs into r.
func parseTextLoadReport(r *orcav3.OrcaLoadReport, text string) error {
	seen := map[string]bool{}
	for entry := range strings.SplitSeq(text, ",") {
		if entry = strings.TrimSpace(entry); entry == "" {
			continue
		}
		i := strings.IndexAny(entry, "=:")
		if i < 0 {
			return fmt.Errorf("%q has no value", entry)
		}
		name := strings.TrimSpace(entry[:i])
		value, err := strconv.ParseFloat(strings.TrimSpace(entry[i+1:]), 64)
		if err != nil || math.IsNaN(value) || math.IsInf(value, 0) || seen[name] {
			return fmt.Errorf("%q is not a number or is a duplicate", entry)
		}
		seen[name] = true
		if !setLoadMetric(r, name, value) {
			return fmt.Errorf("unknown load metric %q", name)
		}
	}
	return nil
}

// setLoadMetric sets the metric with the given name in r, and reports whether
// the name is valid. A name refers to a field, or to a map entry as in
// "utilization.queue".
func setLoadMetric(r *orcav3.OrcaLoadReport, name string, value float64) bool {
	kind, key, inMap := strings.Cut(name, ".")
	f := r.ProtoReflect().Descriptor().Fields().ByName(protoreflect.Name(kind))
	switch {
	case f == nil, kind == "request_cost", f.IsMap() != inMap, inMap && key == "":
		return false
	case inMap:
		r.ProtoReflect().Mutable(f).Map().Set(protoreflect.ValueOfString(key).MapKey(),
			protoreflect.ValueOfFloat64(value))
	case f.Kind() == protoreflect.DoubleKind:
		r.ProtoReflect().Set(f, protoreflect.ValueOfFloat64(value))
	default:
		return false
	}
	return true
}

// findLargestORCAMetric returns the largest value among the named metrics of r.
// A name such as "named_metrics.*" selects all entries of a map.
func findLargestORCAMetric(r *orcav3.OrcaLoadReport, names []string) float64 {
	largest := 0.0
	for _, name := range names {
		kind, key, inMap := strings.Cut(name, ".")
		f := r.ProtoReflect().Descriptor().Fields().ByName(protoreflect.Name(kind))
		if f == nil {
			continue
		}
		if inMap && f.IsMap() {
			r.ProtoReflect().Get(f).Map().Range(func(k protoreflect.MapKey, v protoreflect.Value) bool {
				if key == "*" || key == k.String() {
					largest = max(largest, v.Float())
				}
				return true
			})
		} else if !inMap && f.Kind() == protoreflect.DoubleKind {
			largest = max(largest, r.ProtoReflect().Get(f).Float())
		}
	}
	return largest
}
