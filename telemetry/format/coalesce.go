package format

import (
	"encoding/json"
	"errors"
	"fmt"
)

// compileCoalesce compiles %COALESCE({"operators":[…]})%, which prints the
// first of the listed operators that has a value. As in Envoy, an empty string
// is a value.
func compileCoalesce(p formatToken, o Options) (operator, error) {
	var config struct {
		Operators []json.RawMessage `json:"operators"`
	}
	if err := json.Unmarshal([]byte(p.arg), &config); err != nil {
		return nil, fmt.Errorf(`invalid argument: expected {"operators":[…]}: %w`, err)
	}
	if len(config.Operators) == 0 {
		return nil, errors.New(`argument: "operators" is empty`)
	}
	var list []operator
	for i, raw := range config.Operators {
		inner, err := parseCoalesceOperand(raw)
		if err == nil {
			var op compiledCommand
			if op, err = compileCommand(inner, o); err == nil {
				list = append(list, op.textOperator)
			}
		}
		if err != nil {
			return nil, fmt.Errorf("operators[%d]: %w", i, err)
		}
	}
	return func(dst []byte, r *record) ([]byte, valueKind) {
		start := len(dst)
		for _, op := range list {
			out, k := op(dst, r)
			if k != kindAbsent {
				return out, k
			}
			dst = out[:start]
		}
		return dst, kindAbsent
	}, nil
}

// parseCoalesceOperand parses one element of COALESCE's operator list. The
// element is either a command name or an object with the keys command, param
// and max_length.
func parseCoalesceOperand(raw json.RawMessage) (formatToken, error) {
	p := formatToken{maxOutputLength: -1}
	if json.Unmarshal(raw, &p.command) == nil {
		p.text = p.command
		return p, nil
	}
	var long struct {
		Command   string  `json:"command"`
		Param     *string `json:"param"`
		MaxLength *int    `json:"max_length"`
	}
	if err := json.Unmarshal(raw, &long); err != nil {
		return p, err
	}
	if long.Command == "" {
		return p, errors.New(`"command" is missing`)
	}
	p.command = long.Command
	p.text = long.Command
	if long.Param != nil {
		p.arg = *long.Param
		p.hasArg = true
	}
	if long.MaxLength != nil {
		p.maxOutputLength = max(*long.MaxLength, 0)
	}
	return p, nil
}
