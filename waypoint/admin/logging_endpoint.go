package admin

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
)

// serveLogging serves POST /logging. It applies the level changes in the query,
// if any, and responds with the current levels.
func (s *Server) serveLogging(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", contentTypeText)
	changes, err := parseLevelChanges(r.URL.Query())
	if err == nil {
		err = s.loggerLevels.applyChanges(changes)
	}
	if err != nil {
		w.WriteHeader(http.StatusBadRequest)
		_, _ = fmt.Fprintf(w, "error: %v\n\n", err)
		_, _ = fmt.Fprint(w, "usage: /logging?<name>=<level> (change single level)\n",
			"usage: /logging?paths=name1:level1,name2:level2,... (change multiple levels)\n",
			"usage: /logging?level=<level> (change all levels)\n",
			"usage: /logging (show current levels)\n")
		return
	}
	if len(changes) > 0 {
		s.log.Info("log levels changed", "by", r.URL.RawQuery)
	}
	_, _ = fmt.Fprint(w, s.loggerLevels.String())
}

// parseLevelChanges parses the query of /logging, which may have at most one
// parameter.
func parseLevelChanges(q url.Values) ([]logLevelChange, error) {
	if len(q) > 1 {
		return nil, errors.New("only one parameter is allowed")
	}
	for key, values := range q {
		value := values[len(values)-1]
		switch key {
		case "level":
			return []logLevelChange{{"", value}}, nil
		case "paths":
			var out []logLevelChange
			for item := range strings.SplitSeq(value, ",") {
				name, level, ok := strings.Cut(item, ":")
				if !ok || name == "" {
					return nil, fmt.Errorf("invalid entry %q: expected name:level", item)
				}
				out = append(out, logLevelChange{name, level})
			}
			return out, nil
		case "":
			return nil, errors.New("logger name is empty")
		default:
			return []logLevelChange{{key, value}}, nil
		}
	}
	return nil, nil
}
