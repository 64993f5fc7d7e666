package authz

import (
	"cmp"
	"strings"
	"unicode"
	"unsafe"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
)

// The index files a clause that restricts access by path under its form for any spelling,
// which is in lowercase. A request is looked up by each of its readings in that form.

// extractPathPattern is like extractPattern for a pattern that tests the path.
func (x *keyExtractor) extractPathPattern(a indexedAttribute, p *Pattern) []indexCondition {
	anySpelling := p.anySpelling
	switch {
	case anySpelling == nil, anySpelling == p:
		return x.extractPattern(a, p)
	case p.matchOp == opRegex:
		// An expression that ignores case has no useful prefix of its own.
		prefix := Prefix(lowerASCII(p.regex.asciiPrefix()))
		anySpelling = &prefix
	case a.kind == attrPath && !hasEscapes(p.textToMatch):
		return x.extractPattern(a, anySpelling)
	}
	forms := [...]*Pattern{p, anySpelling}
	return x.extractOr(len(forms), func(i int) []indexCondition { return x.extractPattern(a, forms[i]) })
}

// extractTemplate is like extractPathPattern for a template.
func (x *keyExtractor) extractTemplate(t *Template) []indexCondition {
	anySpelling := cmp.Or(t.anySpelling, t)
	if anySpelling == t || !hasEscapes(t.text) {
		return x.valuesRequiredByURITemplate(anySpelling)
	}
	forms := [...]*Template{t, anySpelling}
	return x.extractOr(len(forms), func(i int) []indexCondition { return x.valuesRequiredByURITemplate(forms[i]) })
}

// hasEscapes reports whether text has a percent sign or a character outside ASCII. A path
// can then match text as it is written, but not its form for any spelling.
func hasEscapes(text string) bool {
	return strings.ContainsFunc(text, func(c rune) bool { return c == '%' || c > unicode.MaxASCII })
}

// addPathReadings adds the readings in the scope of e to v, which holds the path,
// followed by query.
func (c *attributeCache) addPathReadings(v *requestAttributeValues, e *requestEvaluator, query string) {
	switch {
	case e.scope == noReadings && !e.policySet.hasOtherSpellings:
	case e.scope != oneReading:
		v.noneOneOrMany = valueWithReadings
	case e.reading.isUnknown:
		v.noneOneOrMany = unknownValue
	case e.reading.grantsAnySpelling:
		v.noneOneOrMany = ambiguousValue // such clauses are filed only as they are written
	default:
		start := len(c.multiValueBuffer)
		c.multiValueBuffer = append(c.multiValueBuffer, v.firstValue, e.reading.Path+query)
		if e.reading.untrimmed != "" {
			c.multiValueBuffer = append(c.multiValueBuffer, e.reading.untrimmed+query)
		}
		if e.policySet.restrictsByPath {
			c.appendSpellings(e.reading.Path, query)
			c.appendSpellings(e.reading.comparable, query)
		}
		c.storeUnique(v, start)
	}
}

func (c *attributeCache) collectPathReadings(v *requestAttributeValues, e *requestEvaluator, query string) {
	p := &e.normalizedPath
	p.loadReadings(e)
	isOnlyPath := v.firstValue == p.comparable
	if p.spelling == pathnorm.Plain && isOnlyPath {
		v.noneOneOrMany = singleValue
		return
	}
	if p.readings != nil && p.readings.isUnknown() {
		v.noneOneOrMany = ambiguousValue
		return
	}
	start := len(c.multiValueBuffer)
	if p.spelling == pathnorm.Complex || !isOnlyPath || e.policySet.grantsByPath {
		c.multiValueBuffer = append(c.multiValueBuffer, v.firstValue)
	}
	c.appendSpellings(p.path, query)
	if p.readings != nil {
		for _, form := range p.readings.allForms() {
			c.multiValueBuffer = append(c.multiValueBuffer, form+lowerASCII(query))
		}
	}
	v.valuesIfMultiple = c.multiValueBuffer[start:]
	v.noneOneOrMany = multipleValues
}

// appendSpellings appends each trimmed form of a path, followed by query, in
// lowercase.
func (c *attributeCache) appendSpellings(path, query string) {
	for form := range pathnorm.Trimmed(path) {
		start := len(c.lowercaseBuffer)
		c.lowercaseBuffer = append(c.lowercaseBuffer, form...)
		c.lowercaseBuffer = append(c.lowercaseBuffer, query...)
		lower := c.lowercaseBuffer[start:]
		for i, b := range lower {
			if 'A' <= b && b <= 'Z' {
				lower[i] = lowerByte(b)
			}
		}
		// Skipping the copy is safe because a lookup does not retain the string, and these
		// bytes are not modified until the cache is released.
		c.multiValueBuffer = append(c.multiValueBuffer, unsafe.String(unsafe.SliceData(lower), len(lower)))
	}
}

// addHostReadings is like addPathReadings for the host.
func (c *attributeCache) addHostReadings(v *requestAttributeValues, e *requestEvaluator) {
	v.noneOneOrMany = valueWithReadings
	if e.scope == oneReading {
		c.collectHostReadings(v, e)
	}
}

func (c *attributeCache) collectHostReadings(v *requestAttributeValues, e *requestEvaluator) {
	start := len(c.multiValueBuffer)
	c.multiValueBuffer = append(c.multiValueBuffer, e.request.Authority)
	for host := range pathnorm.HostReadings(e.request.Authority) {
		c.multiValueBuffer = append(c.multiValueBuffer, host)
	}
	v.valuesIfMultiple = c.multiValueBuffer[start:]
	v.noneOneOrMany = multipleValues
}
