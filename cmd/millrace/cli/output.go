package cli

import (
	"bufio"
	"bytes"
	"encoding/csv"
	"encoding/json"
	"fmt"
	"io"
	"reflect"
	"strings"

	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/internal/parse"
)

// OutputForm is the flag -o.
type OutputForm string

// The forms of output.
const (
	OutputText OutputForm = "text"
	OutputJSON OutputForm = "json"
	OutputCSV  OutputForm = "csv"
)

// Set accepts text, json or csv.
func (o *OutputForm) Set(text string) error {
	switch f := OutputForm(parse.Word(text)); f {
	case OutputText, OutputJSON, OutputCSV:
		*o = f
		return nil
	}
	forms := []string{string(OutputText), string(OutputJSON), string(OutputCSV)}
	return fmt.Errorf("not one of %s%s", strings.Join(forms, ", "), Suggestion(text, forms, ""))
}

// Choices lists the forms.
func (o *OutputForm) Choices() []string {
	return []string{string(OutputText), string(OutputJSON), string(OutputCSV)}
}

// String returns the form; text where none was given.
func (o *OutputForm) String() string {
	if o == nil || *o == "" {
		return string(OutputText)
	}
	return string(*o)
}

// Texter is a row value with a separate text form for display. JSON and CSV get its marshalled form.
type Texter interface{ Text() string }

// RowPrinter prints rows of the same columns: a table, JSON lines or CSV.
// Text is kept until Flush for the width of the columns; the others stream.
type RowPrinter struct {
	form    OutputForm
	columns []string
	out     *bufio.Writer
	csv     *csv.Writer
	table   *TextTable
	err     error // first error; later rows are not printed
}

// Rows begins to print rows on stdout. The columns are the JSON names, in
// lower case; text shows them in upper case.
func (c *Call) Rows(columns ...string) *RowPrinter {
	r := &RowPrinter{form: c.Output, columns: columns, out: bufio.NewWriter(c.Stdout)}
	switch c.Output {
	case OutputJSON:
	case OutputCSV:
		r.csv = csv.NewWriter(r.out)
		r.err = r.csv.Write(columns)
	default:
		r.table = NewTextTable()
		head := make([]string, len(columns))
		for i, column := range columns {
			head[i] = strings.ToUpper(label(column))
		}
		r.table.Add(head)
	}
	return r
}

// label returns what text output calls a JSON field. The fields subscription and lane keep those names in JSON, on
// which programs rely, but people see the current terms queue and priority.
func label(field string) string {
	switch field {
	case "subscription":
		return "queue"
	case "lane":
		return "priority"
	}
	return strings.ReplaceAll(field, "_", " ")
}

// Add prints one row: a value for each column.
func (r *RowPrinter) Add(values ...any) {
	if len(values) != len(r.columns) {
		panic(fmt.Sprintf("cli: %d values for %d columns", len(values), len(r.columns)))
	}
	if r.err != nil {
		return
	}
	switch r.form {
	case OutputJSON:
		r.err = writeJSONRow(r.out, r.columns, values)
	case OutputCSV:
		cells := make([]string, len(values))
		for i, v := range values {
			cells[i] = csvCell(r.columns[i], v)
		}
		r.err = r.csv.Write(cells)
	default:
		cells := make([]string, len(values))
		for i, v := range values {
			cells[i] = textCell(v)
		}
		r.table.Add(cells)
	}
}

// Err returns the first error so far, after which nothing is printed.
func (r *RowPrinter) Err() error { return r.err }

// Flush prints the buffered rows and returns the first error.
func (r *RowPrinter) Flush() error {
	if r.err != nil {
		return r.err
	}
	switch {
	case r.csv != nil:
		r.csv.Flush()
		if err := r.csv.Error(); err != nil {
			return err
		}
	case r.table != nil:
		if _, err := io.WriteString(r.out, r.table.String()); err != nil {
			return err
		}
	}
	return r.out.Flush()
}

// Object prints one value: as one line of JSON, as a CSV header and row of its top-level fields, or as text writes it.
// If text is nil, text output has one line per field. Control characters in what text writes are escaped.
func (c *Call) Object(v any, text func(w io.Writer)) error {
	if c.Output != OutputJSON && (c.Output == OutputCSV || text == nil) {
		return c.fields(v)
	}
	out := bufio.NewWriter(c.Stdout)
	if c.Output == OutputJSON {
		line, err := MarshalLine(v)
		if err != nil {
			return err
		}
		if _, err := out.Write(line); err != nil {
			return err
		}
		return out.Flush()
	}
	var b bytes.Buffer
	text(&b)
	if _, err := out.Write(display.Append(nil, b.Bytes())); err != nil {
		return err
	}
	return out.Flush()
}

// fields prints the top-level fields of a JSON object in their order.
func (c *Call) fields(v any) error {
	names, values, err := objectFields(v)
	if err != nil {
		return err
	}
	if c.Output == OutputCSV {
		r := c.Rows(names...)
		r.Add(values...)
		return r.Flush()
	}
	table := NewTextTable()
	for i, name := range names {
		table.Add([]string{label(name), textCell(values[i])})
	}
	_, err = io.WriteString(c.Stdout, table.String())
	return err
}

// objectFields splits what v marshals to into names and values in order;
// strings lose their quotes, everything else stays JSON.
func objectFields(v any) (names []string, values []any, err error) {
	line, err := MarshalLine(v)
	if err != nil {
		return nil, nil, err
	}
	decoder := json.NewDecoder(bytes.NewReader(line))
	if first, err := decoder.Token(); err != nil || first != json.Delim('{') {
		return nil, nil, fmt.Errorf("%T does not marshal to an object", v)
	}
	for decoder.More() {
		name, err := decoder.Token()
		if err != nil {
			return nil, nil, err
		}
		var raw json.RawMessage
		if err := decoder.Decode(&raw); err != nil {
			return nil, nil, err
		}
		var text string
		if json.Unmarshal(raw, &text) != nil {
			text = string(raw)
		}
		names, values = append(names, fmt.Sprint(name)), append(values, text)
	}
	return names, values, nil
}

// MarshalLine is json.Marshal with a line end and with < > & as they are.
func MarshalLine(v any) ([]byte, error) {
	var b bytes.Buffer
	encoder := json.NewEncoder(&b)
	encoder.SetEscapeHTML(false)
	err := encoder.Encode(v)
	return b.Bytes(), err
}

// writeJSONRow writes one row as a JSON object on a line. It assembles the object itself, so that the fields keep the
// order of the columns.
func writeJSONRow(w *bufio.Writer, columns []string, values []any) error {
	line := []byte("{")
	for i, v := range values {
		name, err := MarshalLine(columns[i])
		if err != nil {
			return err
		}
		value, err := MarshalLine(v)
		if err != nil {
			return err
		}
		if i > 0 {
			line = append(line, ',')
		}
		line = append(append(line, bytes.TrimSuffix(name, []byte("\n"))...), ':')
		line = append(line, bytes.TrimSuffix(value, []byte("\n"))...)
	}
	_, err := w.Write(append(line, "}\n"...))
	return err
}

// textCell formats a value for a TextTable.
func textCell(v any) string {
	if t, ok := v.(Texter); ok {
		return t.Text()
	}
	return machineCell(v)
}

// csvCell formats a value for a CSV column. Text that a spreadsheet would evaluate as a formula gets a leading
// apostrophe. Base64 columns are exempt, so that they stay decodable; their alphabet cannot call a function.
func csvCell(column string, v any) string {
	cell := machineCell(v)
	if display.IsFormula(cell) && !strings.HasSuffix(column, "_base64") {
		return "'" + cell
	}
	return cell
}

// machineCell formats a value for CSV or a table: a string, number or boolean as plain text, nil as empty, and anything
// else as JSON.
func machineCell(v any) string {
	if v == nil {
		return ""
	}
	switch reflect.TypeOf(v).Kind() {
	case reflect.String, reflect.Bool, reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64,
		reflect.Uint, reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64, reflect.Float32, reflect.Float64:
		return fmt.Sprint(reflect.ValueOf(v))
	}
	line, err := MarshalLine(v)
	if err != nil {
		return fmt.Sprint(v)
	}
	return strings.TrimSuffix(string(line), "\n")
}

// Printable escapes terminal control characters.
func Printable(text string) string { return display.Printable(text) }
