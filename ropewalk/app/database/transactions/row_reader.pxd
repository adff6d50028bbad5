cimport cython

from ropewalk.app.database.rows.tables.plan cimport PlannedTable
from ropewalk.app.database.transactions.transaction cimport Transaction, current


@cython.locals(transaction=Transaction, table=PlannedTable)
cpdef look_up(definition, key)

@cython.locals(transaction=Transaction, table=PlannedTable)
cpdef tuple open_rows(definition, index)


@cython.final
cdef class RowReader:
    cdef object _definition, _index, _selected
    cdef list _positions
    cdef Transaction _transaction
    cdef PlannedTable _table
