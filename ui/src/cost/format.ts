export const money = (amount = 0) =>
  amount.toLocaleString("en", { minimumFractionDigits: 2, maximumFractionDigits: 3 });

export const availability = (percent?: number) => (percent ? `${percent}%` : "–");
