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

	"github.com/gowaypoint/gowaypoint/waypoint/header"
)

// The headers, or trailers, in which an endpoint reports its load (ORCA). The first is what gRPC servers send.
const (
	orcaBinaryHeader = "endpoint-load-metrics-bin"
	orcaHeader       = "endpoint-load-metrics" // begins with the form: TEXT, JSON or BIN
)

// readLoad finds the load report in the head or the trailers of an answer; nil if there is none. As in Envoy, a report that is
// wrong anywhere is wrong as a whole.
func parseLoadReport(f *header.Fields) (*orcav3.OrcaLoadReport, error) {
	r := &orcav3.OrcaLoadReport{}
	if v, ok := f.Get(orcaBinaryHeader); ok {
		return r, parseBinaryLoad(r, v)
	}
	v, ok := f.Get(orcaHeader)
	if !ok {
		return nil, nil //nolint:nilnil // there is none, and nothing is wrong
	}
	form, text, _ := strings.Cut(v, " ")
	switch form {
	case "TEXT":
		return r, parseTextLoad(r, text)
	case "JSON":
		return r, protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal([]byte(text), r)
	case "BIN":
		return r, parseBinaryLoad(r, text)
	}
	return r, fmt.Errorf("%s: format must be TEXT, JSON or BIN", orcaHeader)
}

func parseBinaryLoad(r *orcav3.OrcaLoadReport, text string) error {
	raw, err := base64.RawStdEncoding.DecodeString(strings.TrimRight(text, "=")) // gRPC leaves the padding out
	if err != nil {
		return err
	}
	return proto.Unmarshal(raw, r)
}

// textLoad reads name=value, or name:value, with commas between.
func parseTextLoad(r *orcav3.OrcaLoadReport, text string) error {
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

// setLoad sets a field of a report, or an entry of one that is a map, as in "utilization.queue".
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

// highest is the highest value of the fields that names list; of a map it may be all, as in "named_metrics.*".
func maxLoadMetric(r *orcav3.OrcaLoadReport, names []string) float64 {
	largest := 0.0
	for _, name := range names {
		kind, key, inMap := strings.Cut(name, ".")
		f := r.ProtoReflect().Descriptor().Fields().ByName(protoreflect.Name(kind))
		switch {
		case f == nil:
		case inMap && f.IsMap():
			r.ProtoReflect().Get(f).Map().Range(func(k protoreflect.MapKey, v protoreflect.Value) bool {
				if key == "*" || key == k.String() {
					largest = max(largest, v.Float())
				}
				return true
			})
		case !inMap && f.Kind() == protoreflect.DoubleKind:
			largest = max(largest, r.ProtoReflect().Get(f).Float())
		}
	}
	return largest
}
