package fsm

import (
	"encoding/binary"
	"iter"

	iradix "github.com/hashicorp/go-immutable-radix/v2"
)

// table is one ordered map of the State. A frozen table is an immutable tree. While an entry
// is applied, the first write opens a transaction on that tree, and an undo log allows a
// rejected request to be rolled back. The zero table is empty.
type table[T any] struct{ untypedTable }

// untypedTable stores the values of a table[T] as *T. It is not generic, because the compiler would
// instantiate the whole radix tree for each table in every package that uses a State.
//
// It is one word, because every method call copies a State.
type untypedTable struct{ data *tableData }

// tableData is immutable unless txn is set.
type tableData struct {
	tree *iradix.Tree[any]
	txn  *iradix.Txn[any]
	n    int
	undo []change
}

var emptyTable = &tableData{tree: iradix.New[any]()}

// change is an undo log record: the value of a key before a write.
type change struct {
	key []byte
	old any
	had bool
}

func (t untypedTable) read() *tableData {
	if t.data == nil {
		return emptyTable
	}
	return t.data
}

func (t untypedTable) len() int { return t.read().n }

// written returns the writes since the last accept.
func (t untypedTable) written() []change { return t.read().undo }

func (t untypedTable) root() *iradix.Node[any] {
	d := t.read()
	if d.txn != nil {
		return d.txn.Root()
	}
	return d.tree.Root()
}

func (t *untypedTable) open() *tableData {
	if d := t.read(); d.txn == nil {
		t.data = &tableData{txn: d.tree.Txn(), n: d.n}
	}
	return t.data
}

func (t *untypedTable) insert(key string, v any) {
	d, k := t.open(), []byte(key)
	old, had := d.txn.Insert(k, v)
	if !had {
		d.n++
	}
	d.undo = append(d.undo, change{k, old, had})
}

func (t *untypedTable) del(key string) {
	d, k := t.open(), []byte(key)
	if old, had := d.txn.Delete(k); had {
		d.n--
		d.undo = append(d.undo, change{k, old, true})
	}
}

// rollback undoes every write since the last accept.
func (t *untypedTable) rollback() {
	d := t.read()
	for i := len(d.undo) - 1; i >= 0; i-- {
		switch c := d.undo[i]; {
		case c.had:
			if _, had := d.txn.Insert(c.key, c.old); !had {
				d.n++
			}
		default:
			d.txn.Delete(c.key)
			d.n--
		}
	}
	t.accept()
}

func (t *untypedTable) accept() {
	if d := t.read(); d.txn != nil {
		d.undo = d.undo[:0]
	}
}

// freeze commits the transaction. Readers of the old tree are unaffected.
func (t *untypedTable) freeze() {
	if d := t.read(); d.txn != nil {
		t.data = &tableData{tree: d.txn.Commit(), n: d.n}
	}
}

func (t *table[T]) put(key string, v T) { t.insert(key, &v) }

func (t *table[T]) get(key string) (zero T, _ bool) {
	if v, ok := t.root().Get([]byte(key)); ok {
		return *v.(*T), true
	}
	return zero, false
}

// stored returns a value of an untypedTable as a T, or the zero T if v is nil.
func stored[T any](v any) (zero T) {
	if v == nil {
		return zero
	}
	return *v.(*T)
}

// all yields the entries whose keys start with prefix, in key order. The caller must not
// modify the table or a key while iterating; use list for that.
func (t table[T]) all(prefix string) iter.Seq2[[]byte, T] {
	return func(yield func([]byte, T) bool) {
		t.root().WalkPrefix([]byte(prefix), func(k []byte, v any) bool { return !yield(k, *v.(*T)) })
	}
}

func (t table[T]) values() iter.Seq[T] {
	return func(yield func(T) bool) {
		t.root().Walk(func(_ []byte, v any) bool { return !yield(*v.(*T)) })
	}
}

// list returns the values whose keys start with prefix. The table may be modified while
// ranging over the result.
func (t table[T]) list(prefix string) []T {
	var out []T
	for _, v := range t.all(prefix) {
		out = append(out, v)
	}
	return out
}

// keyPrefix returns the prefix of the keys that belong to owner, which must not contain NUL.
func keyPrefix[S ~string](owner S) string { return string(owner) + "\x00" }

// sortableKey encodes n so that keys sort in numeric order.
func sortableKey(n uint64) string {
	var b [8]byte
	binary.BigEndian.PutUint64(b[:], n)
	return string(b[:])
}
