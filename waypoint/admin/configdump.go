package admin

import (
	"bufio"
	"cmp"
	"net/http"
	"regexp"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// serveConfigDump serves /config_dump. It supports Envoy's query parameters:
//
//	mask=a,b        return only these fields, from the sections that have all of them
//	resource=field  return the elements of this repeated field; mask then applies to each element
//	include_eds     include endpoints, regardless of the parameter's value
//	name_regex=re   return only resources whose whole name matches
func (s *Server) serveConfigDump(w http.ResponseWriter, r *http.Request) {
	q := r.URL.Query()
	names, err := regexp.Compile(`^(?:` + cmp.Or(q.Get("name_regex"), "(?s).*") + `)$`)
	if err != nil {
		http.Error(w, "Error while parsing name_regex: "+err.Error(), http.StatusBadRequest)
		return
	}
	var configs []proto.Message
	var fail *configDumpError
	sections := s.configDumpSections(names.MatchString, q.Has("include_eds"))
	switch {
	case q.Get("resource") != "":
		configs, fail = selectConfigDumpResources(sections, q.Get("resource"), q.Get("mask"))
	case q.Get("mask") != "":
		configs, fail = applyFieldMask(sections, q.Get("mask"))
	default:
		for _, sec := range sections {
			configs = append(configs, sec.buildMessage())
		}
	}
	if fail != nil {
		http.Error(w, fail.message, fail.status)
		return
	}
	w.Header().Set("Content-Type", contentTypeJSON)
	b := bufio.NewWriter(w)
	if err := writeConfigDump(b, configs); err != nil {
		s.log.Error("config_dump is incomplete", "error", err)
	}
	_ = b.Flush() // fails only if the client disconnected
}

// A configDumpError is an error response of /config_dump.
type configDumpError struct {
	status  int
	message string
}

// applyFieldMask implements the mask query parameter of /config_dump. text is a
// comma-separated list of field paths. applyFieldMask returns the sections that
// have all of these fields, with their other fields removed.
func applyFieldMask(sections []configDumpSection, text string) ([]proto.Message, *configDumpError) {
	m := parseFieldMask(text)
	var kept []proto.Message
	for _, sec := range sections {
		if m.isValidFor(sec.descriptor) {
			c := sec.buildMessage()
			m.trimMessage(c.ProtoReflect())
			kept = append(kept, c)
		}
	}
	if len(kept) == 0 {
		return nil, &configDumpError{
			http.StatusBadRequest, "FieldMask " + text + " could not be successfully applied to any configs.",
		}
	}
	return kept, nil
}

// selectConfigDumpResources implements the resource query parameter of
// /config_dump. It finds the first config dump section that has a repeated
// field with the given name, and returns that field's elements. If mask is not
// empty, each element keeps only the fields that mask lists.
func selectConfigDumpResources(sections []configDumpSection, field, mask string) ([]proto.Message, *configDumpError) {
	has := func(sec configDumpSection) bool {
		return sec.descriptor.Fields().ByName(protoreflect.Name(field)) != nil
	}
	i := slices.IndexFunc(sections, has)
	if i < 0 {
		return nil, &configDumpError{http.StatusNotFound, field + " not found in config dump"}
	}
	fd := sections[i].descriptor.Fields().ByName(protoreflect.Name(field))
	if !fd.IsList() || fd.Message() == nil {
		return nil, &configDumpError{
			http.StatusBadRequest, field + " is not a repeated field. Use ?mask=" + field + " to get only this field",
		}
	}
	list := sections[i].buildMessage().ProtoReflect().Get(fd).List()
	out := make([]proto.Message, list.Len())
	for i := range out {
		e := list.Get(i).Message()
		if mask != "" && !parseFieldMask(mask).trimResource(e) {
			return nil, &configDumpError{
				http.StatusBadRequest, "FieldMask " + mask + " could not be successfully used.",
			}
		}
		out[i] = e.Interface()
	}
	return out, nil
}
