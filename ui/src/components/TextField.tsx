interface TextFieldProps {
  label: string;
  value: string;
  placeholder?: string;
  disabled?: boolean;
  onInput: (event: { currentTarget: HTMLInputElement }) => void;
}

export function TextField({ label, ...input }: TextFieldProps) {
  return (
    <label class="field">
      {label}
      <input spellcheck={false} {...input} />
    </label>
  );
}
