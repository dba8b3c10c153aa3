//! The parameters and rows of queries. Both databases use SQLite's value types.

use piecework_content::Digest;
use rusqlite::{
    ToSql,
    types::{Assign, FromSql, FromSqlError, FromSqlResult, ValueRef},
};
use serde::{Serialize, de::DeserializeOwned};
use tokio_postgres::types::{self as postgres, Type};

/// The expression of the index `scheduled_runs`.
pub(crate) const CRON_JOB: &str =
    "iif(json_valid(snapshot), snapshot ->> '$.record.cronJob', NULL)";

/// A parameter as PostgreSQL receives it.
pub(crate) type PostgresValue = (Box<dyn postgres::ToSql + Sync>, Type);

/// A value that both databases accept. [`ToSql`] alone can bind only to a statement of SQLite.
pub(crate) trait Param: ToSql {
    /// Returns `None` for NULL, whose type PostgreSQL must infer.
    fn to_postgres(&self) -> rusqlite::Result<Option<PostgresValue>>;
}

impl Param for ValueRef<'_> {
    fn to_postgres(&self) -> rusqlite::Result<Option<PostgresValue>> {
        Ok(match *self {
            ValueRef::Null => None,
            ValueRef::Integer(number) => Some((Box::new(number), Type::INT8)),
            ValueRef::Real(number) => Some((Box::new(number), Type::FLOAT8)),
            ValueRef::Blob(bytes) => Some((Box::new(bytes.to_vec()), Type::BYTEA)),
            // Text cannot hold a NUL. JSON escapes it, so this changes only keys.
            ValueRef::Text(bytes) => {
                let text = String::from_utf8_lossy(bytes).replace('\0', "\u{fffd}");
                Some((Box::new(text), Type::TEXT))
            }
        })
    }
}

macro_rules! impl_param {
    ($($type:ty),* => |$value:ident| $converted:expr) => {$(
        impl Param for $type {
            fn to_postgres(&self) -> rusqlite::Result<Option<PostgresValue>> {
                let $value = self;
                $converted.to_postgres()
            }
        }
    )*};
}

impl_param!(i64 => |number| ValueRef::Integer(*number));
impl_param!(bool, i32, u32 => |number| i64::from(*number));
impl_param!(str, String => |text| ValueRef::Text(text.as_bytes()));
impl_param!([u8], Vec<u8> => |bytes| ValueRef::Blob(bytes));

impl<T: Param> Param for Option<T> {
    fn to_postgres(&self) -> rusqlite::Result<Option<PostgresValue>> {
        self.as_ref().map_or(Ok(None), T::to_postgres)
    }
}

impl<T: Param + ?Sized> Param for &T {
    fn to_postgres(&self) -> rusqlite::Result<Option<PostgresValue>> {
        T::to_postgres(self)
    }
}

/// Lists values of different types as [`Params`].
macro_rules! params {
    ($($value:expr),* $(,)?) => {
        &[$(&$value as &dyn $crate::sql::Param),*] as &[&dyn $crate::sql::Param]
    };
}
pub(crate) use params;

/// The values of `?` and `?N` in a query.
pub(crate) trait Params {
    fn to_values(&self) -> Vec<&dyn Param>;
}

impl Params for &[&dyn Param] {
    fn to_values(&self) -> Vec<&dyn Param> {
        self.to_vec()
    }
}

impl Params for [&dyn Param; 0] {
    fn to_values(&self) -> Vec<&dyn Param> {
        Vec::new()
    }
}

impl<T: Param> Params for [T; 1] {
    fn to_values(&self) -> Vec<&dyn Param> {
        vec![&self[0]]
    }
}

macro_rules! impl_params {
    ($($name:ident $position:tt),*) => {
        impl<$($name: Param),*> Params for ($($name,)*) {
            fn to_values(&self) -> Vec<&dyn Param> {
                vec![$(&self.$position),*]
            }
        }
    };
}

impl_params!(A 0, B 1);
impl_params!(A 0, B 1, C 2);
impl_params!(A 0, B 1, C 2, D 3);

/// One row of a result.
pub(crate) enum Row<'a> {
    Sqlite(&'a rusqlite::Row<'a>),
    Postgres(&'a tokio_postgres::Row),
}

impl Row<'_> {
    pub(crate) fn get<T: FromSql>(&self, index: usize) -> rusqlite::Result<T> {
        let value = self.get_ref(index)?;
        T::column_result(value).map_err(|error| {
            rusqlite::Error::FromSqlConversionFailure(index, value.data_type(), error.into())
        })
    }

    pub(crate) fn get_ref(&self, index: usize) -> rusqlite::Result<ValueRef<'_>> {
        match self {
            Row::Sqlite(row) => row.get_ref(index),
            Row::Postgres(row) => match row.try_get(index) {
                Ok(Column(value)) => Ok(value),
                Err(_) => Err(rusqlite::Error::InvalidColumnIndex(index)),
            },
        }
    }

    pub(crate) fn count_columns(&self) -> usize {
        match self {
            Row::Sqlite(row) => row.as_ref().column_count(),
            Row::Postgres(row) => row.len(),
        }
    }
}

/// The value of a PostgreSQL column, as SQLite would return it.
struct Column<'a>(ValueRef<'a>);

type DecodeResult<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

impl<'a> postgres::FromSql<'a> for Column<'a> {
    fn from_sql(type_: &Type, raw: &'a [u8]) -> DecodeResult<Self> {
        Ok(Column(match *type_ {
            Type::INT4 => {
                ValueRef::Integer(<i32 as postgres::FromSql>::from_sql(type_, raw)?.into())
            }
            Type::INT8 => ValueRef::Integer(postgres::FromSql::from_sql(type_, raw)?),
            Type::TEXT => ValueRef::Text(raw),
            _ => ValueRef::Blob(raw),
        }))
    }

    fn from_sql_null(_: &Type) -> DecodeResult<Self> {
        Ok(Column(ValueRef::Null))
    }

    fn accepts(type_: &Type) -> bool {
        matches!(*type_, Type::INT4 | Type::INT8 | Type::TEXT | Type::BYTEA)
    }
}

/// A column that holds JSON. A row that cannot be decoded is hidden from readers, so this is not
/// for values whose structure users control.
pub(crate) struct Json<T>(pub(crate) T);

impl<T: Serialize> Json<T> {
    fn encode(&self) -> rusqlite::Result<String> {
        serde_json::to_string(&self.0)
            .map_err(|error| rusqlite::Error::ToSqlConversionFailure(error.into()))
    }
}

impl<T: Serialize> ToSql for Json<T> {
    fn to_sql(&self, target: Assign) -> rusqlite::Result<()> {
        self.encode()?.to_sql(target)
    }
}

impl<T: Serialize> Param for Json<T> {
    fn to_postgres(&self) -> rusqlite::Result<Option<PostgresValue>> {
        self.encode()?.to_postgres()
    }
}

impl<T: DeserializeOwned> FromSql for Json<T> {
    fn column_result(value: ValueRef<'_>) -> FromSqlResult<Self> {
        let decoded = serde_json::from_slice(value.as_bytes()?);
        decoded.map(Json).map_err(|error| FromSqlError::Other(error.into()))
    }
}

/// Shortens an ID to an integer key.
pub(crate) fn hash_id(id: &str) -> i64 {
    let digest = *Digest::of(id.as_bytes()).as_bytes();
    i64::from_le_bytes(std::array::from_fn(|position| digest[position]))
}
