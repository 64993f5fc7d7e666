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

// addPathReadings adds the readings in the scope of e to v, which holds the path, and
// perhaps its query.
func (c *attributeCache) addPathReadings(v *requestAttributeValues, e *requestEvaluator) {
	switch {
	case e.scope == noReadings && !e.policySet.hasOtherSpellings:
	case e.scope != oneReading, e.reading.isUnknown:
		v.noneOneOrMany = valueWithReadings
	case e.reading.grantsAnySpelling:
		v.noneOneOrMany = ambiguousValue // such clauses are filed only as they are written
	case v.firstValue != e.normalizedPath.path:
		v.noneOneOrMany = ambiguousValue // copying a query to each form can cost more than a scan
	default:
		c.collectOneReading(v, e)
	}
}

// collectOneReading stores the values of e.reading in v, which holds the path as it was sent.
func (c *attributeCache) collectOneReading(v *requestAttributeValues, e *requestEvaluator) {
	r, rs := &e.reading, e.normalizedPath.readings
	isShared := rs != nil && len(v.firstValue) >= longPathBytes
	if isShared && rs.indexValues == nil {
		rs.indexValues = make([][]string, len(rs.each))
	}
	if isShared && rs.indexValues[r.position] != nil {
		v.valuesIfMultiple = rs.indexValues[r.position]
		v.noneOneOrMany = multipleValues
		return
	}

	// Shared values need buffers of their own, because c is reused.
	if isShared {
		c = &attributeCache{}
	}
	start := len(c.multiValueBuffer)
	c.multiValueBuffer = append(c.multiValueBuffer, v.firstValue, r.Path, cmp.Or(r.untrimmed, r.Path))
	if isShared || e.policySet.restrictsByPath {
		c.appendSpellings(r.Path, "")
		c.appendSpellings(r.comparable, "")
	}
	c.storeUnique(v, start)
	if isShared {
		rs.indexValues[r.position] = v.valuesIfMultiple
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
	if p.readings != nil && (p.readings.isUnknown() || query != "") {
		v.noneOneOrMany = ambiguousValue
		return
	}
	start := len(c.multiValueBuffer)
	if p.spelling == pathnorm.Complex || !isOnlyPath || e.policySet.grantsByPath {
		c.multiValueBuffer = append(c.multiValueBuffer, v.firstValue)
	}
	if p.readings == nil || p.comparable != p.path {
		c.appendSpellings(p.path, query)
	}
	if p.readings != nil {
		c.multiValueBuffer = append(c.multiValueBuffer, p.readings.allForms()...)
	}
	v.valuesIfMultiple = c.multiValueBuffer[start:]
	v.noneOneOrMany = multipleValues
}

// appendSpellings appends each trimmed form of a path, followed by query, in
// lowercase.
func (c *attributeCache) appendSpellings(path, query string) {
	if query == "" { // Trimming needs no copy, then.
		for form := range pathnorm.Trimmed(c.lowercase(path, "")) {
			c.multiValueBuffer = append(c.multiValueBuffer, form)
		}
		return
	}
	for form := range pathnorm.Trimmed(path) {
		c.multiValueBuffer = append(c.multiValueBuffer, c.lowercase(form, query))
	}
}

// lowercase returns path and query in lowercase. The result is valid until c is released.
func (c *attributeCache) lowercase(path, query string) string {
	start := len(c.lowercaseBuffer)
	c.lowercaseBuffer = append(c.lowercaseBuffer, path...)
	c.lowercaseBuffer = append(c.lowercaseBuffer, query...)
	lower := c.lowercaseBuffer[start:]
	for i, b := range lower {
		if 'A' <= b && b <= 'Z' {
			lower[i] = lowerByte(b)
		}
	}
	// Skipping the copy is safe because a lookup does not retain the string, and these
	// bytes are not modified until the cache is released.
	return unsafe.String(unsafe.SliceData(lower), len(lower))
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
